/* Interfaces for custom log storage and custom connections. See oar_database and oar_network in oarlock.h for the
 * requirements. */
#ifndef OARLOCK_PARTS_HPP
#define OARLOCK_PARTS_HPP

#include <oarlock/machine.hpp>

#include <vector>

namespace oarlock {

/* The half-open key range [from, to). Keys are ordered like std::string values. */
struct KeyRange {
    explicit KeyRange(const oar_key_range &r) noexcept : from(r.from, r.from_len), to(r.to, r.to_len) {}
    Bytes from, to;
};

/* A database throws this if its stored data is damaged. */
class Damaged : public std::runtime_error {
  public:
    using std::runtime_error::runtime_error;
};

/* An open database that holds one server's log. Its member functions are called one at a time. The destructor must
 * close the database. */
class Database {
  public:
    virtual ~Database() = default;
    /* Deletes the ranges and then stores the records, in one durable transaction. If it throws, the server stops. */
    virtual void write(const std::vector<KeyRange> &deleted, const Records &records) = 0;
    /* Passes the records in `range` to `add` in key order, stopping when `add` returns false. */
    virtual void read(KeyRange range, const std::function<bool(Bytes key, Bytes value)> &add) = 0;

    /* Optional fault injection for testing::check_database. crash is called just before the destructor, and must
     * discard any data that a power failure would lose. */
    virtual void crash() noexcept {}
    virtual void fail_next_write(std::uint64_t /* seed */) noexcept {}
};

/* Opens the database for one store. If `create` is true, the database must be empty. See oar_database.open. */
using OpenDatabase = std::function<std::unique_ptr<Database>(const std::string &directory, const std::string &name, bool create)>;

/* Creates sockets for servers and clients. Each function returns a socket, which the library then owns, or throws on
 * failure. The functions may be called from several threads at once. */
class Network {
  public:
    virtual ~Network() = default;
    virtual int listen(const std::string &address) = 0;
    /* Returns a connected socket. It must stop waiting and throw as soon as cancel_fd becomes readable. */
    virtual int connect(const std::string &address, int cancel_fd) = 0;
};

/* Adapters to the C callbacks. */
namespace detail {

template <class F> oar_status guarded_database(F &&run) noexcept {
    bool damaged = false;
    const oar_status status = Host::guarded([&] {
        try {
            run();
        } catch (const Damaged &) {
            damaged = true;
            throw;
        }
    });
    return damaged ? OAR_ERR_DAMAGED : status;
}

/* Returns C callbacks whose user_data is an OpenDatabase. */
inline Defaults<oar_database> database_callbacks() {
    Defaults<oar_database> d;
    d.open = [](void *open, const char *directory, const char *name, std::uint32_t flags, void **db) noexcept {
        return guarded_database([&] {
            *db = (*static_cast<OpenDatabase *>(open))(directory, name, (flags & OAR_DATABASE_CREATE) != 0).release();
            if (*db == nullptr) throw std::logic_error("the OpenDatabase function returned null");
        });
    };
    d.write = [](void *db, const oar_key_range *deleted, std::size_t ranges, const oar_record *records, std::size_t count) noexcept {
        return guarded_database([&] { static_cast<Database *>(db)->write(std::vector<KeyRange>(deleted, deleted + ranges), Records(records, count)); });
    };
    d.read = [](void *db, const oar_key_range *range, std::size_t bytes_wanted, oar_records *records) noexcept {
        return guarded_database([&] {
            std::size_t bytes = 0;
            static_cast<Database *>(db)->read(KeyRange(*range), [&](Bytes key, Bytes value) {
                check(oar_records_add(records, key.data(), key.size(), value.data(), value.size()));
                return (bytes += value.size()) < bytes_wanted;
            });
        });
    };
    d.close = [](void *db) noexcept -> oar_status { return delete static_cast<Database *>(db), OAR_OK; };
    d.destroy = [](void *open) noexcept { delete static_cast<OpenDatabase *>(open); };
    d.crash = [](void *db) noexcept { std::unique_ptr<Database>(static_cast<Database *>(db))->crash(); };
    d.fail_next_write = [](void *db, std::uint64_t seed) noexcept { static_cast<Database *>(db)->fail_next_write(seed); };
    return d;
}

/* Returns C callbacks whose user_data is a Network. */
inline Defaults<oar_network> network_callbacks() {
    Defaults<oar_network> n;
    n.listen = [](void *network, const char *address, int *fd) noexcept {
        return Host::guarded([&] { *fd = static_cast<Network *>(network)->listen(address); });
    };
    n.connect = [](void *network, const char *address, int cancel_fd, int *fd) noexcept {
        return Host::guarded([&] { *fd = static_cast<Network *>(network)->connect(address, cancel_fd); });
    };
    n.destroy = [](void *network) noexcept { delete static_cast<Network *>(network); };
    return n;
}

} // namespace detail
} // namespace oarlock

#endif
