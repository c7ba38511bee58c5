/* A program that does not include kv.hpp keeps its own kv and KvMachine. header.sh compiles this file. */
#include <oarlock.hpp>
#include <oarlock/testing.hpp>

using namespace oarlock;

namespace kv {
struct Store {};
} // namespace kv

struct KvMachine : kv::Store {};

static_assert(std::is_empty_v<KvMachine>);
