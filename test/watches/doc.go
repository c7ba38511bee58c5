// Package watches tests the watches and the clock of Go models on servers.
package watches
