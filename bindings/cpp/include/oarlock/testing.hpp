/* C++ test support: an in-memory cluster and state machine checks. */
#ifndef OARLOCK_TESTING_HPP
#define OARLOCK_TESTING_HPP

#include <oarlock/cluster.hpp>

#include <initializer_list>

namespace oarlock::testing {

/* Creates a new, empty state machine: `[] { return std::make_unique<Counter>(); }`. */
using Factory = std::function<Machine()>;

/* Adapts a Factory to oar_machine_factory. */
inline oar_status machine_new(void *factory, std::uint64_t, void **machine) noexcept {
    return Host::guarded([&] { *machine = new Host((*static_cast<const Factory *>(factory))()); });
}

/* The names of the application in a Cluster; see oar_server_options. */
struct Names {
    std::string application{};
    std::vector<std::string> former_names{};
};

/* An in-process cluster of real servers with in-memory disks and networking. Server ids are 1, 2, 3 and so on. */
class Cluster {
  public:
    /* Starts the servers. `factory` creates a new state machine each time a server starts. */
    explicit Cluster(Factory factory, std::uint32_t servers = 3, Names names = {})
        : factory_(std::make_unique<Factory>(std::move(factory))), names_(std::move(names)) {
        with_options(*factory_, names_, [&](oar_cluster_options &o) {
            o.servers = servers;
            return oar_cluster_new(&o, cluster_.out());
        });
        start();
    }

    /* Replaces the factory for every server that starts after this call. To test a rolling upgrade, call it and then
     * restart the servers one at a time. Without `names`, the application keeps its names. */
    void set_machine(Factory factory, const std::optional<Names> &names = {}) {
        auto next = std::make_unique<Factory>(std::move(factory));
        with_options(*next, names.value_or(names_), [&](oar_cluster_options &o) { return oar_cluster_set_machine(handle(), &o); });
        factory_ = std::move(next);
        if (names) names_ = *names;
    }

    /* Starts a server from the data on its disk. If server_id is 0, starts every server that is not running. */
    void start(std::uint64_t server_id = 0) { check(oar_cluster_start(handle(), server_id)); }
    /* Stops a server, or all servers if server_id is 0. */
    void stop(std::uint64_t server_id = 0) { check(oar_cluster_stop(handle(), server_id)); }
    /* Like stop, but simulates a power failure: data that was not synced is lost. */
    void crash(std::uint64_t server_id = 0) { check(oar_cluster_crash(handle(), server_id)); }

    /* Partitions the network between the listed servers and all others. */
    void split(std::initializer_list<std::uint64_t> server_ids) { check(oar_cluster_split(handle(), server_ids.begin(), server_ids.size())); }
    /* Removes all network partitions. */
    void heal() { check(oar_cluster_heal(handle())); }

    /* Takes a snapshot of a server's state, and returns when it is durable. */
    void snapshot(std::uint64_t server_id, Timeout timeout = forever) {
        oar_server *server = nullptr; /* owned by the cluster */
        check(oar_cluster_server(handle(), server_id, &server));
        check(oar_server_snapshot(server, 0, timeout.count()));
    }

    /* Waits until a majority agrees on a leader, and returns its id. */
    std::uint64_t leader(Timeout timeout = forever) {
        std::uint64_t id = 0;
        check(oar_cluster_leader(handle(), timeout.count(), &id));
        return id;
    }
    /* Waits until all running servers have executed every acknowledged command. */
    void settle(Timeout timeout = forever) { check(oar_cluster_settle(handle(), timeout.count())); }

    Client client(const ClientOptions &options = {}) {
        oar_client *client = nullptr;
        check(oar_cluster_client(handle(), &options, &client));
        return Client(client);
    }

    oar_cluster *handle() const noexcept { return cluster_.get(); }

  private:
    template <class F> static void with_options(Factory &factory, const Names &names, F &&call) {
        const Host sample(factory());
        const auto callbacks = sample.callbacks();
        Defaults<oar_cluster_options> o;
        o.machine = &callbacks, o.machine_new = machine_new, o.machine_new_user_data = &factory;
        std::vector<const char *> former_names;
        for (const std::string &name : names.former_names) former_names.push_back(name.c_str());
        o.application = names.application.c_str(), o.former_names = former_names.data(), o.former_name_count = former_names.size();
        check(call(o));
    }

    std::unique_ptr<Factory> factory_; /* outlives the cluster */
    Names names_;
    Handle<oar_cluster, oar_cluster_free> cluster_;
};

/* Generates a valid command or query. The output must depend only on `random`, so that a check can be reproduced from
 * its seed. */
using Generator = std::function<std::string(std::uint64_t random)>;

/* Options for a check, such as seed, commands and clusters. See oar_check_options in oarlock.h. */
using CheckOptions = Defaults<oar_check_options>;

/* Simulates a power failure of a Durable state machine, and returns a new one on the same storage. It receives the last
 * reference to the crashed one; see oar_machine_reopener. */
using Reopen = std::function<Machine(std::shared_ptr<StateMachine> crashed)>;

/* Shared implementation of check_state_machine and simulate. */
template <class F> std::string run_check(F run, const Factory &factory, const Generator &command, const Generator &query, CheckOptions options,
                                         const Factory &previous = {}, const Reopen &reopen = {}) {
    struct Made {
        const Factory &factory, &previous;
        const Generator &command, &query;
        const Reopen &reopen;
        const oar_check_options given;
        static oar_status generated(const Generator &generator, std::uint64_t random, oar_buf *made) noexcept {
            try {
                const std::string bytes = generator(random);
                return oar_buf_append(made, bytes.data(), bytes.size());
            } catch (const std::exception &e) {
                return oar_fail(e.what());
            } catch (...) {
                return oar_fail("the callback threw an exception that is not a std::exception");
            }
        }
    } made{factory, previous, command, query, reopen, options};
    const Host sample(factory());
    const auto callbacks = sample.callbacks();
    options.machine = &callbacks, options.user_data = &made;
    options.machine_new = [](void *m, std::uint64_t number, void **machine) noexcept {
        return machine_new(const_cast<Factory *>(&static_cast<Made *>(m)->factory), number, machine);
    };
    std::optional<Host> previous_sample;
    Defaults<oar_state_machine> previous_callbacks;
    if (made.previous) {
        previous_callbacks = previous_sample.emplace(made.previous()).callbacks();
        options.previous = &previous_callbacks;
        options.previous_new = [](void *m, std::uint64_t number, void **machine) noexcept {
            return machine_new(const_cast<Factory *>(&static_cast<Made *>(m)->previous), number, machine);
        };
    }
    if (reopen) options.reopen = [](void *m, void *crashed, void **machine) noexcept {
        const std::unique_ptr<Host> old(static_cast<Host *>(crashed));
        return Host::guarded([&] { *machine = new Host(static_cast<Made *>(m)->reopen(old->take())); });
    };
    if (command) options.command = [](void *m, std::uint64_t random, oar_buf *to) noexcept {
        return Made::generated(static_cast<Made *>(m)->command, random, to);
    };
    if (query) options.query = [](void *m, std::uint64_t random, oar_buf *to) noexcept {
        return Made::generated(static_cast<Made *>(m)->query, random, to);
    };
    if (options.timed_out) options.timed_out = [](void *m, const char *message) noexcept {
        const oar_check_options &given = static_cast<Made *>(m)->given;
        given.timed_out(given.user_data, message);
    };
    return text_of([&](char **report) { return run(&options, report); });
}

/* Checks that a state machine is deterministic, that its snapshots are complete, and that queries do not change its
 * state. Returns the report as JSON. If the check fails, throws an Error with status OAR_ERR_CHECK_FAILED, whose
 * message identifies the violated rule and the commands involved. */
inline std::string check_state_machine(const Factory &factory, const Generator &command = {}, const Generator &query = {}, const CheckOptions &options = {}) {
    return run_check(oar_state_machine_check, factory, command, query, options);
}

/* Like check_state_machine, but also checks load, commit and sync through crashes. Each state machine from `factory`
 * must have new storage. */
inline std::string check_durable(const Factory &factory, const Reopen &reopen, const Generator &command = {}, const Generator &query = {},
                                 const CheckOptions &options = {}) {
    return run_check(oar_state_machine_check, factory, command, query, options, {}, reopen);
}

/* Runs check_state_machine, and then runs the state machine in simulated clusters whose servers crash and restart. */
inline std::string simulate(const Factory &factory, const Generator &command = {}, const Generator &query = {}, const CheckOptions &options = {}) {
    return run_check(oar_sim_run, factory, command, query, options);
}

/* Like simulate, but the checks also upgrade a group from the program `previous` to the program `factory`. */
inline std::string simulate_upgrade(const Factory &previous, const Factory &factory, const Generator &command = {}, const Generator &query = {},
                                    const CheckOptions &options = {}) {
    return run_check(oar_sim_run, factory, command, query, options, previous);
}

/* Runs oar_database_check. Set can_fail if the database overrides fail_next_write. */
inline void check_database(OpenDatabase open, bool can_fail = false, const char *directory = nullptr) {
    auto callbacks = oarlock::detail::database_callbacks();
    if (!can_fail) callbacks.fail_next_write = nullptr;
    check(oar_database_check(&callbacks, &open, directory));
}

/* Runs oar_network_check. */
inline void check_network(Network &network) {
    const auto callbacks = oarlock::detail::network_callbacks();
    check(oar_network_check(&callbacks, &network));
}

} // namespace oarlock::testing

#endif
