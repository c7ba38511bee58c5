"""The package version, which matches the version of the library it is built with."""

VERSION = "0.1.0"
