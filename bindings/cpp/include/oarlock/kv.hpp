/* The library's key-value store. oarlock.hpp does not include it, because an application's own kv or KvMachine would be
 * ambiguous after `using namespace oarlock`. */
#ifndef OARLOCK_KV_HPP
#define OARLOCK_KV_HPP

#include <oarlock/basics.hpp>
#include <oarlock/machine.hpp>

#include <exception>
#include <functional>
#include <optional>
#include <stdexcept>

namespace oarlock {

/* Base class for a state machine whose state the library keeps on disk. Implement apply and query with the functions of
 * oarlock::kv, and keep no replicated state in members. Of the optional base classes, it may have Versioned, Admitter
 * and ResultsVary. See OAR_MACHINE_KV. */
class KvMachine : public detail::StoredByLibrary {
    Snapshot snapshot() final { throw std::logic_error("oarlock: the library takes the snapshots of a KvMachine"); }
    void restore(Reader &) final { throw std::logic_error("oarlock: the library restores a KvMachine"); }
};

} // namespace oarlock

/* A KvMachine calls these functions, on the thread of its apply, query, admit or migrate. Only apply and migrate may write.
 * A failure throws Error. Except for OAR_ERR_TOO_LARGE, it fails that member function even if you catch the exception. */
namespace oarlock::kv {

/* Returns the value of a key, or std::nullopt if the key does not exist. */
inline std::optional<std::string> get(Bytes key) {
    const void *value = nullptr;
    std::size_t len = 0;
    check(oar_kv_get(key.data(), key.size(), &value, &len));
    if (value == nullptr) return std::nullopt;
    std::string copy(Bytes(value, len));
    check(oar_kv_release(value));
    return copy;
}

/* Stores a value. Throws OAR_ERR_TOO_LARGE beyond OAR_KV_BYTES_MAX; if that leaves apply, the command is undone, and
 * its caller gets that status. */
inline void put(Bytes key, Bytes value) { check(oar_kv_put(key.data(), key.size(), value.data(), value.size())); }

/* Deletes a key, if it exists. */
inline void erase(Bytes key) { check(oar_kv_delete(key.data(), key.size())); }

/* Undoes all writes that the running apply or migrate has made so far. Call it before you reject a command. */
inline void rollback() { check(oar_kv_rollback()); }

/* Returns whether a scan continues. The views are valid until it returns. It may write, and may throw. */
using Visitor = std::function<bool(Bytes key, Bytes value)>;

/* Visits the keys from `from` up to, but not including, `to`, in bytewise order, as they were at the start of the scan.
 * If `to` is empty, there is no upper bound. */
inline void scan(Bytes from, Bytes to, const Visitor &visit) {
    struct Scan {
        const Visitor &visit;
        std::exception_ptr thrown; /* it must not unwind through the library */
    } state{visit, nullptr};
    const auto each = [](void *at, const void *key, std::size_t key_len, const void *value, std::size_t value_len) noexcept -> oar_status {
        Scan &running = *static_cast<Scan *>(at);
        try {
            if (running.visit(Bytes(key, key_len), Bytes(value, value_len))) return OAR_OK;
        } catch (...) {
            running.thrown = std::current_exception();
        }
        return OAR_KV_STOP;
    };
    check(oar_kv_scan(from.data(), from.size(), to.data(), to.size(), each, &state));
    if (state.thrown) std::rethrow_exception(state.thrown);
}

} // namespace oarlock::kv

#endif
