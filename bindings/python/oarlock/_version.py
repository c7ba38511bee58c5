"""The version, in the form that pip requires. scripts/version.sh writes it."""

VERSION = "0.11.0"
