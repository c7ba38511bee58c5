/*
 * oarlock.hpp: liboarlock for C++17, in headers only. Link with the C library: -loarlock.
 *
 * An application derives from oarlock::StateMachine, and opens an oarlock::Server with it on each machine. All servers
 * of a cluster execute the same commands in the same order. A process without a server uses an oarlock::Client.
 *
 *   - Errors are exceptions: oarlock::Error, with the status of oarlock.h and what to do.
 *   - A state machine may throw. The exception never leaves your code: its text becomes the reason of the failure.
 *     Other callbacks must not throw: std::terminate ends the process.
 *   - Bytes that you pass are a view (oarlock::Bytes) of any string, vector or array. They are read before the function
 *     returns.
 *   - Objects own what they have opened, can be moved, and release it at the end of their scope.
 *   - For everything else, call the functions of oarlock.h with handle(), and pass their status to oarlock::check.
 *
 * Needs exceptions and RTTI. For tests, include <oarlock/testing.hpp>.
 */
#ifndef OARLOCK_HPP
#define OARLOCK_HPP

#include <oarlock/basics.hpp>  // IWYU pragma: export
#include <oarlock/machine.hpp> // IWYU pragma: export
#include <oarlock/parts.hpp>   // IWYU pragma: export
#include <oarlock/cluster.hpp> // IWYU pragma: export

#endif
