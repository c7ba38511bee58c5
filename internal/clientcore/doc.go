// Package clientcore is the client's protocol logic, without goroutines, clocks or I/O. Package client runs it on
// sockets, and the simulator runs it in virtual time.
//
// A [Core] makes the calls of one group. A [Multiplexer] runs the cores of many groups over one connection to each
// server. A [Directory] is the list of servers that all parts of one client share.
package clientcore
