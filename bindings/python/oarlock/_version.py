"""The package version. It is the version of the library, in the form that pip requires."""

VERSION = "0.6.0.dev0"
