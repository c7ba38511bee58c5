// Package oarlock in test/node contains only tests. They use the root package as an application does: nodes, models,
// backups and shards, mostly on real sockets and disks.
//
// Keep the package's name: the results that release 0.2.0 has recorded in testdata name the type
// oarlock_test.depotOrder.
package oarlock
