/* Basic types used throughout oarlock.hpp: bytes, timeouts, errors, handles, C structs and lists of members. */
#ifndef OARLOCK_BASICS_HPP
#define OARLOCK_BASICS_HPP

#include <oarlock.h>

#include <chrono>
#include <cstdint>
#include <iterator>
#include <map>
#include <memory>
#include <stdexcept>
#include <string>
#include <string_view>
#include <type_traits>
#include <utility>

namespace oarlock {

/* A non-owning view of bytes. It is a std::string_view that can also be constructed from any contiguous container of
 * bytes, such as std::vector<unsigned char>. */
class Bytes : public std::string_view {
    template <class C>
    using byte_of = std::remove_cv_t<std::remove_pointer_t<decltype(std::data(std::declval<const C &>()))>>;

  public:
    using std::string_view::string_view;
    constexpr Bytes() noexcept = default;
    constexpr Bytes(std::string_view text) noexcept : std::string_view(text) {}
    Bytes(const void *data, std::size_t size) noexcept : std::string_view(static_cast<const char *>(data), size) {}

    template <class C, class = std::enable_if_t<!std::is_array_v<C> && sizeof(byte_of<C>) == 1 && std::is_trivially_copyable_v<byte_of<C>>>>
    Bytes(const C &container) : Bytes(static_cast<const void *>(std::data(container)), std::size(container)) {}
};

/* How long a function waits. A timeout of 0 does not wait. */
using Timeout = std::chrono::nanoseconds;
inline constexpr Timeout forever{OAR_FOREVER};

namespace detail {

/* The library's messages give advice in terms of C. This replaces the names that are different in C++. */
inline std::string with_cpp_names(std::string text) {
    static constexpr std::string_view names[][2] = {
        {"OAR_JOIN_REPLACE_DISK", "NodeOptions::replace_disk"},
        {"OAR_NODE_NO_BOOTSTRAP", "NodeOptions::no_bootstrap"},
        {"oar_node_options.", "NodeOptions::"},
        {"call oar_server_start", "use the constructor of Server"},
        {"oar_server_run", "Server::run"},
        {"oar_server_create", "Server::create"},
        {"oar_server_join", "Server::join"},
    };
    for (const auto &[in_c, in_cpp] : names)
        for (std::size_t at; (at = text.find(in_c)) != std::string::npos;) text.replace(at, in_c.size(), in_cpp);
    return text;
}

} // namespace detail

/* The exception thrown when a library call fails. what() says what is wrong and what to do. */
class Error : public std::runtime_error {
  public:
    Error(const oar_error_detail &d, const char *text)
        : std::runtime_error(text != nullptr && *text != '\0' ? detail::with_cpp_names(text) : oar_status_text(d.status)), status(d.status),
          cause(d.cause), leader(d.leader), leader_address(d.leader_address != nullptr ? d.leader_address : ""),
          system_error(d.system_error), class_bits_(d.class_bits) {}

    oar_status status;
    oar_status cause;           /* underlying reason for an unknown outcome or a timeout; otherwise equal to status */
    std::uint64_t leader;       /* the leader's id if a different server is known to be the leader; otherwise 0 */
    std::string leader_address; /* the leader's client address, or empty */
    int system_error;           /* errno, or 0 */

    /* The command may have been executed or may still be. Check this first. If it is true, do not propose the command
     * again without a session. */
    bool maybe_committed() const noexcept { return (class_bits_ & OAR_CLASS_MAYBE_COMMITTED) != 0; }
    /* The command was executed, but its result is lost. */
    bool applied() const noexcept { return (class_bits_ & OAR_CLASS_APPLIED) != 0; }
    /* The same call may succeed later. */
    bool retryable() const noexcept { return (class_bits_ & OAR_CLASS_RETRYABLE) != 0; }
    /* The server is unusable until an operator intervenes. */
    bool fatal() const noexcept { return (class_bits_ & OAR_CLASS_FATAL) != 0; }

  private:
    std::uint32_t class_bits_;
};

/* A C struct from oarlock.h with all fields initialised to their defaults. */
template <class T> struct Defaults : T {
    Defaults() noexcept { OAR_INIT(static_cast<T *>(this)); }
};

/* Throws the last failure on this thread. It is separate from check so that the compiler can inline check. */
[[noreturn]] inline void throw_error(oar_status status) {
    Defaults<oar_error_detail> detail;
    if (oar_last_error_detail(&detail) == OAR_OK && detail.status == status) throw Error(detail, oar_last_error());
    detail = {};
    detail.status = detail.cause = status, detail.class_bits = oar_status_class(status);
    throw Error(detail, nullptr);
}

/* Throws an Error unless `status` is OAR_OK. Call it on the thread that called the C function. */
inline void check(oar_status status) {
    if (status != OAR_OK) throw_error(status);
}

/* Owns a C handle and frees it on destruction. Example: Handle<oar_events, oar_events_free>. */
template <class T, oar_status (*Free)(T *)> class Handle {
  public:
    Handle() noexcept = default;
    explicit Handle(T *handle) noexcept : handle_(handle) {}
    Handle(Handle &&other) noexcept : handle_(std::exchange(other.handle_, nullptr)) {}
    Handle &operator=(Handle &&other) noexcept {
        std::swap(handle_, other.handle_);
        return *this;
    }
    ~Handle() { (void)Free(handle_); } /* if Free fails, the C handle stays open; see Server::close */

    T *get() const noexcept { return handle_; }
    /* Frees the current handle, and returns an output parameter for a new one: oar_events_open(..., events.out()). */
    T **out() noexcept {
        (void)Free(std::exchange(handle_, nullptr));
        return &handle_;
    }

  private:
    T *handle_ = nullptr;
};

/* Owns a buffer returned by the library. */
class Returned {
  public:
    Returned() noexcept = default;
    Returned(const Returned &) = delete;
    Returned &operator=(const Returned &) = delete;
    ~Returned() { oar_free(data); }
    std::string str() const { return std::string(static_cast<const char *>(data), len); }

    void *data = nullptr;
    std::size_t len = 0;
};

/* Calls a C function that has a `char **` output parameter, and returns the output as a string. */
template <class F> std::string text_of(F &&call) {
    char *text = nullptr;
    const oar_status status = call(&text);
    const std::unique_ptr<char, void (*)(void *)> owned(text, oar_free); /* a failed check also returns a report */
    check(status);
    return text;
}

/* Reads a list such as "1@10.0.0.1:4501,2@10.0.0.2:4501" for Server::run or Server::create; see oar_parse_members. */
inline std::map<std::uint64_t, std::string> parse_members(const std::string &list) {
    oar_member *array = nullptr;
    std::size_t count = 0;
    check(oar_parse_members(list.c_str(), sizeof *array, &array, &count));
    const std::unique_ptr<oar_member, void (*)(void *)> owned(array, oar_free);
    std::map<std::uint64_t, std::string> members;
    for (std::size_t i = 0; i < count; i++) members.emplace(array[i].id, array[i].address);
    return members;
}

} // namespace oarlock

#endif
