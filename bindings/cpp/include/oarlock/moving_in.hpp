/* Existing data, the application's port, and the names and tags of members. See docs/build/moving-in.md. */
#ifndef OARLOCK_MOVING_IN_HPP
#define OARLOCK_MOVING_IN_HPP

#include <oarlock/machine.hpp>

#include <atomic>
#include <map>

namespace oarlock {

/* Options for backup_machine; see oar_backup_source. */
struct MachineBackupOptions {
    std::string application{}, application_version{};
    std::uint64_t index = 0, version = 0, level = 0;
};

/* Writes the state of a state machine to a new backup file, from which Server::create_from_backup starts a cluster. The
 * state machine is called on this thread. No server may be using it. */
inline Defaults<oar_backup_info> backup_machine(Machine machine, const std::string &path, const MachineBackupOptions &options = {}) {
    Host host(std::move(machine));
    const auto callbacks = host.callbacks();
    Defaults<oar_backup_source> source;
    Defaults<oar_backup_info> info;
    source.machine = &callbacks, source.machine_user_data = &host, source.index = options.index, source.version = options.version;
    source.application = options.application.c_str(), source.application_version = options.application_version.c_str();
    source.level = options.level;
    check(oar_backup_machine(&source, path.c_str(), &info));
    return info;
}

/* Passes connections that the application has accepted to a server; see ServerOptions::shared_port. It exists before the
 * server, because Server::join needs connections. Any thread may use it. */
class SharedPort {
  public:
    /* Returns the OAR_OWNER_ value of a connection that begins with these bytes. */
    static std::uint32_t recognize(Bytes head) {
        std::uint32_t owner = OAR_OWNER_UNDECIDED;
        check(oar_recognize(head.data(), head.size(), &owner));
        return owner;
    }
    /* Passes a socket and the bytes that were already read from it. Returns false if there is no open server. In every
     * case, close your descriptor afterwards; see oar_server_accept. */
    bool accept(int fd, Bytes head = {}) const {
        const oar_status status = oar_server_accept(server_.load(), fd, head.data(), head.size());
        if (status == OAR_ERR_HANDLE || status == OAR_ERR_CLOSED) return false;
        check(status);
        return true;
    }

  private:
    friend class Server;
    std::atomic<oar_server *> server_{nullptr}; /* the library detects a handle that was freed */
};

/* Returns a connected socket, like Network::connect. */
using Dial = std::function<int(const std::string &address, int cancel_fd)>;

/* The name and the tags of a member. */
struct Profile {
    std::uint64_t id = 0;
    std::string name;
    std::map<std::string, std::string> tags;

    /* Calls a C function that has an `oar_profile **` output parameter. */
    template <class F> static Profile from(F &&call) {
        oar_profile *p = nullptr;
        check(call(&p));
        const std::unique_ptr<oar_profile, void (*)(void *)> owned(p, oar_free);
        Profile profile{p->id, p->name, {}};
        for (std::size_t i = 0; i < p->tag_count; i++) {
            const std::string_view tag = p->tags[i];
            profile.tags.emplace(tag.substr(0, tag.find('=')), tag.substr(tag.find('=') + 1));
        }
        return profile;
    }
};

} // namespace oarlock

#endif
