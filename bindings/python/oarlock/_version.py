"""The version, in the form that pip requires. scripts/version.sh writes it."""

VERSION = "0.10.0"
