// Package tables tests the tables of Go models: against plain maps, with golden data, on failing disks and on real servers.
package tables
