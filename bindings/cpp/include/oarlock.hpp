/*
 * oarlock.hpp: a header-only C++17 wrapper for liboarlock. Link with the C library: -loarlock.
 *
 * An application derives a class from oarlock::StateMachine and runs it in an oarlock::Server on each host. All servers
 * in a cluster execute the same commands in the same order. A process that does not run a server accesses the cluster
 * through an oarlock::Client.
 *
 *   - Errors are thrown as oarlock::Error, which carries a status code from oarlock.h and a message that says what to
 *     do.
 *   - A state machine, Database or Network may throw. The wrapper catches the exception and reports a failure with the
 *     exception's message. Completion and log callbacks must not throw; if they do, std::terminate ends the process.
 *   - Input data is passed as oarlock::Bytes, a view of any string, vector or array. The library does not access the
 *     data after the function returns.
 *   - Objects own their resources, are movable, and release the resources when destroyed.
 *   - For features without a C++ wrapper, pass handle() to the C function in oarlock.h, and pass the returned status to
 *     oarlock::check.
 *
 * Requires exceptions and RTTI. For tests, include <oarlock/testing.hpp>, and for the library's key-value store,
 * <oarlock/kv.hpp>.
 */
#ifndef OARLOCK_HPP
#define OARLOCK_HPP

#include <oarlock/basics.hpp>    // IWYU pragma: export
#include <oarlock/machine.hpp>   // IWYU pragma: export
#include <oarlock/kinds.hpp>     // IWYU pragma: export
#include <oarlock/parts.hpp>     // IWYU pragma: export
#include <oarlock/feed.hpp>      // IWYU pragma: export
#include <oarlock/moving_in.hpp> // IWYU pragma: export
#include <oarlock/cluster.hpp>   // IWYU pragma: export

#endif
