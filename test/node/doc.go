// Package oarlock in test/node contains only tests. They use the root package as an application does: nodes, models,
// backups and shards, mostly on real sockets and disks.
//
// Do not rename the package: testdata has results from release 0.2.0 that contain the type name oarlock_test.depotOrder.
package oarlock
