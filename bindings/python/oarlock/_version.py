"""The version, in the form that pip requires. scripts/version.sh writes it."""

VERSION = "0.12.0.dev0"
