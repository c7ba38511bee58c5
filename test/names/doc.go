// Package names contains only tests, of host names and addresses. They replace the resolver of the whole process, so
// they have a package of their own.
package names
