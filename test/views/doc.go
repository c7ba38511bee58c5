// Package views tests the queries of Go models that run beside commands, each on a view of one moment.
package views
