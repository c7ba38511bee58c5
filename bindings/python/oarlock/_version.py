"""The package version. It is the version of the library, in the form that pip requires."""

VERSION = "0.5.0.dev0"
