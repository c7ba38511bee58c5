/* Kinds, which create the state machines of shards. See docs/build/shards.md. */
#ifndef OARLOCK_KINDS_HPP
#define OARLOCK_KINDS_HPP

#include <oarlock/machine.hpp>

namespace oarlock {

/* Identifies one shard. See oar_shard for the fields. */
struct ShardInfo {
    explicit ShardInfo(const oar_shard &s) : group(s.group), set(s.set), kind(s.kind), dir(s.dir), number(s.number), count(s.count) {}

    std::uint64_t group;
    std::string set, kind, dir;
    std::uint32_t number, count;
};

/* The functions run on library threads, concurrently for different shards. If one throws, the server keeps running,
 * reports the message in Server::problems, and tries again later. */
struct Kind {
    /* Returns a new state machine: for each of the server's shards after every start, and when a shard moves to this
     * server. The server releases it when the shard leaves or the server closes. */
    std::function<Machine(const ShardInfo &)> create{};
    /* Optional. Deletes storage outside ShardInfo::dir after the shard has left; see oar_kind.drop. */
    std::function<void(const ShardInfo &)> drop{};
    std::string application{}, application_version{}; /* this and the next are as in ServerOptions, but for the shards */
    std::vector<std::string> former_names{};
};

/* Returns the number of the shard that has a key, in a set of `count` shards. */
inline std::uint32_t shard_of(Bytes key, std::uint32_t count) {
    std::uint32_t number = 0;
    check(oar_shard_of(key.data(), key.size(), count, &number));
    return number;
}

namespace detail {

inline void create_shard(const Kind &kind, const oar_shard &shard) {
    auto host = std::make_unique<Host>(kind.create(ShardInfo(shard)));
    const auto callbacks = host->callbacks();
    std::vector<const char *> former_names;
    for (const std::string &name : kind.former_names) former_names.push_back(name.c_str());
    Defaults<oar_shard_machine> m;
    m.machine = &callbacks, m.machine_user_data = host.get();
    m.application = kind.application.c_str(), m.application_version = kind.application_version.c_str();
    m.former_names = former_names.data(), m.former_name_count = former_names.size();
    check(oar_shard_attach(&shard, &m));
    (void)host.release(); /* the server destroys it */
}

inline void register_kind(oar_server *server, const std::string &name, Kind kind) {
    if (kind.create == nullptr) throw std::invalid_argument("oarlock: the kind " + name + " has no function create");
    auto kept = std::make_unique<Kind>(std::move(kind));
    Defaults<oar_kind> callbacks;
    callbacks.create = [](void *of, const oar_shard *shard) noexcept {
        return Host::guarded([&] { create_shard(*static_cast<Kind *>(of), *shard); });
    };
    if (kept->drop != nullptr)
        callbacks.drop = [](void *of, const oar_shard *shard) noexcept {
            return Host::guarded([&] { static_cast<Kind *>(of)->drop(ShardInfo(*shard)); });
        };
    callbacks.destroy = [](void *of) noexcept { delete static_cast<Kind *>(of); };
    check(oar_server_register_kind(server, name.c_str(), &callbacks, kept.get()));
    (void)kept.release(); /* the server destroys it */
}

} // namespace detail
} // namespace oarlock

#endif
