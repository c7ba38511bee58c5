/* Tests of the C++ interface, run with AddressSanitizer. `tests [NAME]` runs the tests whose names begin with NAME. */
#include <oarlock.hpp>
#include <oarlock/kv.hpp>
#include <oarlock/testing.hpp>

#include <array>
#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <map>
#include <mutex>
#include <netinet/in.h>
#include <sstream>
#include <sys/socket.h>
#include <sys/un.h>
#include <thread>
#include <unistd.h>

using namespace std::chrono_literals;
using oarlock::Bytes;

static constexpr auto wait_max = 120s; /* only a failing test waits this long */

#define CHECK(condition)                                                                                               \
    do {                                                                                                               \
        if (!(condition)) throw std::logic_error(std::string(__FILE__) + ":" + std::to_string(__LINE__) + ": " #condition); \
    } while (0)

/* Runs a function that must throw an Error with the given status, and returns that Error. */
template <class F> static oarlock::Error expect_error(F &&run, oar_status status) {
    try {
        run();
    } catch (const oarlock::Error &e) {
        if (e.status == status) return e;
        throw std::logic_error(std::string("expected ") + oar_status_name(status) + ", got " + oar_status_name(e.status) + ": " + e.what());
    }
    throw std::logic_error(std::string("expected ") + oar_status_name(status) + ", got success");
}
static bool has(const std::string &text, const std::string &part) { return text.find(part) != std::string::npos; }

template <class F> static void wait_while(F &&condition) {
    const auto end = std::chrono::steady_clock::now() + wait_max;
    for (; condition(); std::this_thread::sleep_for(5ms)) CHECK(std::chrono::steady_clock::now() < end);
}

/* Counts words. A command is a word, except that "throw" and "odd" throw an exception. */
class Words : public oarlock::StateMachine {
  public:
    Words() { alive++; }
    Words(const Words &) = delete;
    Words &operator=(const Words &) = delete;
    ~Words() override { alive--; }

    std::string apply(const oarlock::Entry &entry) override {
        if (entry.command == "throw") throw std::runtime_error("the word is throw");
        if (entry.command == "odd") throw 7;
        return std::to_string(++counts[std::string(entry.command)]);
    }
    std::string query(Bytes word) override {
        if (word.empty()) throw std::runtime_error("which word?");
        const auto found = counts.find(std::string(word));
        return found == counts.end() ? "0" : std::to_string(found->second);
    }
    oarlock::Snapshot snapshot() override {
        return [copy = counts](oarlock::Writer &to) {
            for (const auto &[word, count] : copy) to.write(word + "=" + std::to_string(count) + "\n");
            to.write("."); /* lets restore detect a truncated snapshot */
        };
    }
    void restore(oarlock::Reader &from) override {
        std::map<std::string, int> read;
        std::istringstream all(from.rest());
        std::string line;
        while (std::getline(all, line) && line != ".") {
            const std::size_t equals = line.find('=');
            read[line.substr(0, equals)] = std::stoi(line.substr(equals + 1));
        }
        if (line != ".") throw std::runtime_error("the snapshot ends too early");
        counts = std::move(read);
        restored++;
    }

    std::map<std::string, int> counts;
    static std::atomic<int> alive, restored;
};
std::atomic<int> Words::alive, Words::restored;

static oarlock::Machine words() { return std::make_unique<Words>(); }

/* ---- Without a server ---------------------------------------------------------------------------------------------- */

static std::string copy_of(Bytes bytes) { return std::string(bytes); }

static void bytes_accepts_any_byte_container() {
    const std::vector<unsigned char> numbers{1, 0, 2};
    const std::array<std::byte, 2> two{std::byte{3}, std::byte{4}};
    CHECK(copy_of("text") == "text" && copy_of(std::string("a\0b", 3)).size() == 3 && copy_of(std::string_view("view")) == "view");
    CHECK(copy_of(numbers) == std::string("\1\0\2", 3) && copy_of(two) == "\3\4" && copy_of({}).empty() && copy_of(std::vector<char>()).empty());
    CHECK(Bytes("text") == "text" && Bytes(numbers).data() == static_cast<const void *>(numbers.data()));
    static_assert(!std::is_constructible_v<Bytes, std::vector<int>>);
}

static void errors_carry_status_and_message() {
    const auto missing = expect_error([] { (void)oarlock::Config::load("/nowhere/cluster.toml"); }, OAR_ERR_NOT_FOUND);
    CHECK(has(missing.what(), "/nowhere/cluster.toml") && !missing.retryable() && !missing.maybe_committed() && !missing.fatal());
    CHECK(expect_error([] { oarlock::check(OAR_ERR_UNKNOWN); }, OAR_ERR_UNKNOWN).maybe_committed());
    CHECK(has(expect_error([] { oarlock::Config().set("timing.heartbeat", "1s"); }, OAR_ERR_CONFIG).what(), "timing.heartbeat"));
    CHECK(expect_error([] { oarlock::check(OAR_ERR_DAMAGED); }, OAR_ERR_DAMAGED).what() == std::string(oar_status_text(OAR_ERR_DAMAGED)));
}

static void config_can_be_changed_and_moved() {
    oarlock::Config config;
    config.set("timing.heartbeat_interval", "70ms").set("member.1.address", "127.0.0.1:21001");
    CHECK(config.value("timing.heartbeat_interval") == "70ms" && has(config.toml(), "127.0.0.1:21001"));
    oarlock::Config moved = std::move(config);
    CHECK(moved.value("timing.heartbeat_interval") == "70ms");
    expect_error([&] { (void)config.value("timing.heartbeat_interval"); }, OAR_ERR_HANDLE);
}

/* ---- A cluster in memory ------------------------------------------------------------------------------------------- */

static void calls_return_results_in_every_form() {
    oarlock::testing::Cluster cluster(words);
    oarlock::Client client = cluster.client();
    CHECK(client.propose("a", wait_max) == "1" && client.propose(std::vector<char>{'a'}, wait_max) == "2");
    CHECK(client.query("a", wait_max) == "2" && client.query("b", wait_max) == "0");
    CHECK(has(expect_error([&] { (void)client.query("", wait_max); }, OAR_ERR_QUERY).what(), "which word?"));

    std::vector<std::future<std::string>> results;
    for (int i = 0; i < 100; i++) results.push_back(client.propose_future("b"));
    for (int i = 0; i < 100; i++) CHECK(results[static_cast<std::size_t>(i)].get() == std::to_string(i + 1));
    CHECK(client.query_future("b").get() == "100");
    auto refused = client.query_future("");
    CHECK(has(expect_error([&] { (void)refused.get(); }, OAR_ERR_QUERY).what(), "which word?"));

    std::promise<std::string> answered;
    client.propose_async("c", [&, owned = std::make_shared<int>(7)](const oarlock::Completion &c) {
        answered.set_value(c.ok() && *owned == 7 ? std::string(c.result) : c.error().what());
    });
    CHECK(answered.get_future().get() == "1");

    cluster.crash(cluster.leader(wait_max));
    CHECK(client.propose("a", wait_max) == "3");
    cluster.start();
    cluster.settle(wait_max);
    client.close();
    expect_error([&] { (void)client.propose_future("a").get(); }, OAR_ERR_CLOSED);
    oarlock::ProposeOptions unknown;
    unknown.flags = 1u << 31;
    expect_error([&] { client.propose_async("a", [](const oarlock::Completion &) { std::abort(); }, unknown); }, OAR_ERR_FLAGS);
}

static void members_can_be_changed() {
    oarlock::testing::Cluster cluster(words);
    oarlock::Client client = cluster.client();
    const std::uint64_t old = cluster.leader(wait_max);
    client.transfer_leadership(old % 3 + 1, wait_max);
    oarlock::Change change;
    change.kind = OAR_CHANGE_REMOVE, change.id = old;
    const auto left = client.change_membership({change}, wait_max);
    CHECK(left.size() == 2 && left[0].id != old && left[1].id != old && left[0].roles == OAR_MEMBER_VOTER);
    CHECK(client.members(wait_max).size() == 2);
    expect_error([&] { (void)client.members(0s); }, OAR_ERR_NOT_SENT);
}

static void exception_in_apply_stops_the_replica() {
    for (const auto &[command, counts] : std::map<std::string, std::string>{{"throw", "the word is throw"}, {"odd", "not a std::exception"}}) {
        oarlock::testing::Cluster cluster(words, 1);
        oarlock::ClientOptions once;
        once.flags = OAR_CLIENT_SESSIONLESS;
        oarlock::Client client = cluster.client(once);
        CHECK(client.propose("a", wait_max) == "1");
        const auto stopped = expect_error([&, c = command] { (void)client.propose(c, wait_max); }, OAR_ERR_UNKNOWN);
        CHECK(has(stopped.what(), counts) && stopped.maybe_committed());
    }
    CHECK(Words::alive == 0);
}

/* ---- Servers with a disk ------------------------------------------------------------------------------------------- */

static std::uint16_t free_port() {
    sockaddr_in at{};
    socklen_t size = sizeof at;
    at.sin_family = AF_INET, at.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
    const int s = socket(AF_INET, SOCK_STREAM, 0);
    auto *any = reinterpret_cast<sockaddr *>(&at);
    CHECK(s >= 0 && bind(s, any, size) == 0 && getsockname(s, any, &size) == 0 && ::close(s) == 0);
    return ntohs(at.sin_port);
}

/* Returns the configuration of a new one-server cluster, formatted in the current directory. */
static oarlock::Config single_server_config() {
    oarlock::Config config = oarlock::Config::generate(1, "data", free_port());
    config.format(1);
    return config;
}

static void server_restarts_from_its_snapshot() {
    const oarlock::Config config = single_server_config();
    std::mutex mutex;
    std::string lines;
    oarlock::ServerOptions options;
    options.log_levels = "info";
    options.log = [&](const oar_log_record &record) {
        const std::lock_guard<std::mutex> lock(mutex);
        lines += record.text;
    };
    Words::restored = 0;
    for (int run = 1; run <= 3; run++) {
        const auto machine = std::make_shared<Words>();
        oarlock::Server server(config, 1, machine, options);
        server.wait_ready(wait_max);
        CHECK(server.propose("a", wait_max) == std::to_string(run) && server.group_info().role == OAR_ROLE_LEADER);
        if (run == 2) server.snapshot(wait_max);
        oarlock::Server moved = std::move(server);
        CHECK(moved.query("a", wait_max) == std::to_string(run) && machine->counts["a"] == run);
        if (run == 1) continue; /* the destructor closes the server */
        moved.close();
        moved.wait_stopped(wait_max);
        expect_error([&] { (void)moved.propose("a", wait_max); }, OAR_ERR_CLOSED);
    }
    CHECK(Words::restored == 1 && Words::alive == 0 && !lines.empty());
}

static void failed_start_destroys_the_machine() {
    const oarlock::Config config = single_server_config();
    expect_error([&] { oarlock::Server(config, 2, words()); }, OAR_ERR_NOT_FOUND);
    const oarlock::Server first(config, 1, words());
    expect_error([&] { oarlock::Server(config, 1, words()); }, OAR_ERR_IN_USE);
    CHECK(Words::alive == 1);
    bool refused = false;
    try {
        oarlock::Server(config, 1, std::shared_ptr<Words>());
    } catch (const std::invalid_argument &) {
        refused = true;
    }
    CHECK(refused);
}

/* A sum in a file, with a timer that adds 1000 one millisecond after the first command. */
class Ledger : public oarlock::StateMachine, public oarlock::Durable, public oarlock::Timers, public oarlock::Hashed {
  public:
    std::string apply(const oarlock::Entry &entry) override {
        if (sum == 0) due = entry.time + 1ms;
        return std::to_string(sum += std::stol(std::string(entry.command)));
    }
    std::string query(Bytes) override { return std::to_string(sum); }
    oarlock::Snapshot snapshot() override {
        return [text = std::to_string(sum)](oarlock::Writer &to) { to.write(text); };
    }
    void restore(oarlock::Reader &from) override { sum = std::stol(from.rest()); }
    std::optional<std::chrono::nanoseconds> next_due() const noexcept override { return due; }
    void expire(std::uint64_t, std::chrono::nanoseconds) override { due.reset(), sum += 1000; }
    std::uint64_t state_hash() const noexcept override { return static_cast<std::uint64_t>(sum); }

    std::uint64_t load(const std::function<void(Bytes, Bytes)> &add) override {
        std::ifstream file("ledger");
        std::uint64_t index = 0;
        std::string key, value;
        if (!(file >> index >> sum)) return 0;
        while (file >> key >> value) records[key] = value;
        for (const auto &[k, v] : records) add(unhex(k), unhex(v));
        return index;
    }
    void commit(std::uint64_t index, const oarlock::Records &changes, bool all) override {
        if (all) records.clear();
        for (const oarlock::Record &r : changes) {
            if (r.value) {
                records[hex(r.key)] = hex(*r.value);
            } else {
                records.erase(hex(r.key));
            }
        }
        std::ofstream file("ledger.new");
        file << index << ' ' << sum << '\n';
        for (const auto &[k, v] : records) file << k << ' ' << v << '\n';
        file.close();
        std::filesystem::rename("ledger.new", "ledger");
    }

  protected:
    long sum = 0;

  private:
    static std::string hex(Bytes bytes) {
        std::string text = "x"; /* keeps the pointer valid even for an empty value */
        for (const char c : bytes) text += "0123456789abcdef"[(c >> 4) & 15], text += "0123456789abcdef"[c & 15];
        return text;
    }
    static std::string unhex(const std::string &text) {
        std::string bytes;
        for (std::size_t i = 1; i < text.size(); i += 2) bytes += static_cast<char>(std::stoi(text.substr(i, 2), nullptr, 16));
        return bytes;
    }

    std::optional<std::chrono::nanoseconds> due;
    std::map<std::string, std::string> records;
};

static void optional_base_classes_are_used() {
    const oarlock::Config config = single_server_config();
    for (long run = 0; run < 3; run++) {
        oarlock::Server server(config, 1, std::make_unique<Ledger>());
        server.wait_ready(wait_max);
        CHECK(server.propose("5", wait_max) == std::to_string(run == 0 ? 5 : 1000 + 5 * (run + 1)));
        /* wait for the timer */
        while (server.query("", wait_max) != std::to_string(1000 + 5 * (run + 1))) std::this_thread::yield();
    }
}

/* ---- Checking a state machine -------------------------------------------------------------------------------------- */

class ForgetfulWords : public Words { /* its snapshots omit the last word */
    oarlock::Snapshot snapshot() override {
        if (!counts.empty()) counts.erase(std::prev(counts.end()));
        return Words::snapshot();
    }
};

static void checks_find_a_broken_machine() {
    const auto word = [](std::uint64_t random) { return std::string(1, static_cast<char>('a' + random % 5)); };
    oarlock::testing::CheckOptions options;
    options.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED | OAR_CHECK_SERVER_THREADS, options.clusters = 2;
    CHECK(has(oarlock::testing::check_state_machine(words, word, word, options), "\"final\""));
    CHECK(has(oarlock::testing::simulate(words, word, word, options), "\"final\""));
    const auto forgets = [] { return oarlock::Machine(std::make_unique<ForgetfulWords>()); };
    expect_error([&] { (void)oarlock::testing::check_state_machine(forgets, word, word, options); }, OAR_ERR_CHECK_FAILED);
    const auto throws = [](std::uint64_t) -> std::string { throw std::runtime_error("no word today"); };
    CHECK(has(expect_error([&] { (void)oarlock::testing::check_state_machine(words, throws); }, OAR_ERR_STATE_MACHINE).what(), "no word today"));
    std::atomic<bool> reported{false};
    options.user_data = &reported, options.callback_timeout = OAR_SECOND / 10;
    options.timed_out = [](void *flag, const char *) { *static_cast<std::atomic<bool> *>(flag) = true; };
    const auto hangs = [&](std::uint64_t random) {
        while (!reported) std::this_thread::yield();
        return word(random);
    };
    expect_error([&] { (void)oarlock::testing::check_state_machine(words, hangs, {}, options); }, OAR_ERR_TIMEOUT);
    CHECK(Words::alive == 0);
}

using Rows = std::map<std::string, std::string, std::less<>>;

struct Table : oarlock::Database {
    explicit Table(Rows &all) : rows(all) {}
    void write(const std::vector<oarlock::KeyRange> &deleted, const oarlock::Records &records) override {
        for (const auto &range : deleted) rows.erase(rows.lower_bound(range.from), rows.lower_bound(range.to));
        for (const auto &record : records) rows[std::string(record.key)] = *record.value;
    }
    void read(oarlock::KeyRange range, const std::function<bool(Bytes, Bytes)> &add) override {
        if (rows.count("damage") > 0) throw oarlock::Damaged("page 7");
        for (auto at = rows.lower_bound(range.from); at != rows.lower_bound(range.to) && add(at->first, at->second);) ++at;
    }
    Rows &rows;
};

struct Sockets : oarlock::Network {
    template <class F> int open(const std::string &address, F attach) const {
        sockaddr_un at{AF_UNIX, {}};
        CHECK(!unplugged);
        address.copy(at.sun_path, sizeof at.sun_path - 1);
        const int fd = socket(AF_UNIX, SOCK_STREAM, 0);
        CHECK(attach(fd, reinterpret_cast<sockaddr *>(&at), sizeof at) == 0);
        return fd;
    }
    int listen(const std::string &address) override {
        std::filesystem::remove(address);
        const int fd = open(address, ::bind);
        CHECK(::listen(fd, 16) == 0);
        return fd;
    }
    int connect(const std::string &address, int) override { return open(address, ::connect); }
    bool unplugged = false;
};

static void custom_database_and_network_work() {
    std::map<std::string, Rows> tables;
    const auto open = [&](const std::string &, const std::string &name, bool) { return std::make_unique<Table>(tables[name]); };
    auto config = oarlock::Config::generate(1, "data", 7101);
    config.use_database(open).use_network(std::make_unique<Sockets>()).format(1);
    for (const char *count : {"1", "2"}) {
        oarlock::Server server(config, 1, words());
        server.open_group(2, words(), {1});
        expect_error([&] { server.open_group(2, words(), {1}); }, OAR_ERR_ORDER);
        server.wait_ready(wait_max), server.wait_ready(wait_max, 2);
        oarlock::ClientOptions options;
        options.group = 2;
        CHECK(oarlock::Client(config, options).propose("a", wait_max) == count);
        CHECK(server.query("a", wait_max) == "0" && server.group_info(2).group == 2);
    }
    tables.begin()->second["damage"] = "yes";
    CHECK(has(expect_error([&] { oarlock::Server(config, 1, words()); }, OAR_ERR_DAMAGED).what(), "page 7") && Words::alive == 0);
    /* A Table passes every check that comes before the check of failed writes. */
    CHECK(has(expect_error([&] { oarlock::testing::check_database(open, true); }, OAR_ERR_CHECK_FAILED).what(), "reported success"));
    Sockets sockets;
    sockets.unplugged = true;
    CHECK(has(expect_error([&] { oarlock::testing::check_network(sockets); }, OAR_ERR_CHECK_FAILED).what(), "unplugged"));
}

/* ---- Servers that are created in code ------------------------------------------------------------------------------ */

static oarlock::NodeOptions node_options(std::uint64_t id) {
    return {"words", id, "data/" + std::to_string(id), "127.0.0.1:" + std::to_string(free_port())};
}

static void cluster_grows_and_shrinks() {
    const auto one = node_options(1), two = node_options(2), three = node_options(3);
    const std::map<std::uint64_t, std::string> initial{{1, one.address}, {2, two.address}};
    auto first = oarlock::Server::create(one, words(), initial);
    (void)oarlock::Server::create(two, words(), initial);
    expect_error([&] { (void)oarlock::Server::create(two, words(), initial); }, OAR_ERR_FORMATTED);
    oarlock::Server second(two, words());
    auto third = oarlock::Server::join(three, words(), one.address + "," + two.address, wait_max);
    int count = 0;
    for (const auto *server : {&first, &second, &third}) CHECK(server->client().propose("a", wait_max) == std::to_string(++count));
    CHECK(third.problems().empty());
    first.client().backup("one.backup", wait_max);
    third.leave(wait_max);
    third.wait_stopped(0s);
    CHECK(first.client().members(wait_max).size() == 2);

    auto restored = node_options(4);
    restored.cluster = "restored words", restored.settings = {{"limits.nonsense", "1"}};
    expect_error([&] { (void)oarlock::Server::create_from_backup(restored, words(), "one.backup"); }, OAR_ERR_CONFIG);
    restored.settings.clear();
    CHECK(oarlock::Server::create_from_backup(restored, words(), "one.backup").client().query("a", wait_max) == "3");
}

static void one_call_serves_every_start() {
    std::string list;
    for (std::uint64_t id = 1; id <= 3; id++) list += std::to_string(id) + "@" + node_options(id).address + "\n";
    auto members = oarlock::parse_members(list);
    expect_error([&] { oarlock::parse_members(list + list); }, OAR_ERR_CONFIG);
    oarlock::NodeOptions node{"words"};
    std::vector<oarlock::Server> servers;
    const auto run = [&](std::uint64_t id) {
        node.id = id, node.data_dir = node.cluster + "/" + std::to_string(id);
        return oarlock::Server::run(node, words(), members);
    };
    const auto restart_all = [&] {
        servers.clear();
        for (std::uint64_t id = 1; id <= 3; id++) servers.push_back(run(id));
        for (oarlock::Server &server : servers) server.wait_ready(wait_max);
    };
    for (const char *count : {"1", "2"}) {
        restart_all();
        CHECK(servers[2].client().propose("a", wait_max) == count);
    }

    servers.pop_back();
    std::filesystem::remove_all("words/3");
    CHECK(has(expect_error([&] { run(3).wait_ready(wait_max); }, OAR_ERR_MEMBER_EXISTS).what(), "NodeOptions::replace_disk"));
    node.replace_disk = true;
    servers.push_back(run(3));
    servers[2].wait_ready(wait_max);
    servers[2].client().backup("one.backup", wait_max);
    expect_error([&] { servers[2].client().bootstrap(wait_max); }, OAR_ERR_MEMBER_EXISTS);

    node.cluster = "restored", node.initial_backup = "one.backup", node.replace_disk = false;
    restart_all();
    CHECK(servers[1].client().propose("a", wait_max) == "3");

    servers.clear();
    members = {{1, members[1]}};
    node.settings_file = "missing.toml";
    CHECK(has(expect_error([&] { run(1); }, OAR_ERR_NOT_FOUND).what(), "missing.toml"));
    node.settings_file.clear();
    node.secret = "password";
    CHECK(has(expect_error([&] { run(1); }, OAR_ERR_CONFIG).what(), "cannot be a password"));
    node.secret.clear();
    node.cluster = "forbidden", node.no_bootstrap = true;
    const oarlock::Server waiting = run(1);
    wait_while([&] {
        const auto problems = waiting.problems();
        return problems.empty() || !has(problems[0], "NodeOptions::no_bootstrap");
    });
}

static void listed_spare_joins_as_a_learner() {
    const std::map<std::uint64_t, std::string> members{{1, node_options(1).address}, {2, node_options(2).address}};
    oarlock::NodeOptions node{"words"};
    node.settings = {{"member.2.spare", "true"}, {"timing.replace_after", "10m"}};
    std::vector<oarlock::Server> servers;
    for (node.id = 1; node.id <= 2; node.id++) {
        node.data_dir = "words/" + std::to_string(node.id);
        servers.push_back(oarlock::Server::run(node, words(), members));
    }
    servers[1].wait_ready(wait_max);
    CHECK(servers[1].client().members(wait_max).at(1).roles == OAR_MEMBER_LEARNER);
}

static void witness_votes_and_executes_nothing() {
    const auto one = node_options(1);
    auto full = oarlock::Server::create(one, words());
    oarlock::ServerOptions options;
    options.witness = true;
    auto witness = oarlock::Server::join(node_options(2), words(), one.address, wait_max, options);
    CHECK(witness.client().propose("a", wait_max) == "1");
    CHECK(full.group_info().voters == 2 && (witness.group_info().flags & OAR_GROUP_WITNESS) != 0);
    CHECK(has(expect_error([&] { witness.barrier(wait_max); }, OAR_ERR_BEHIND).what(), "witness"));
}

static void work_runs_once_in_each_term() {
    auto server = oarlock::Server::create(node_options(1), words());
    std::vector<std::uint64_t> terms;
    server.while_leader([&](const oarlock::Leadership &leadership) {
        terms.push_back(leadership.term);
        CHECK(!leadership.ended());
        oarlock::ProposeOptions bound;
        bound.term = terms.front();
        if (terms.size() > 1) expect_error([&] { (void)server.propose("a", wait_max, bound); }, OAR_ERR_NOT_LEADER);
        bound.term = leadership.term;
        CHECK(server.propose("a", wait_max, bound) == std::to_string(terms.size()));
        oarlock::check(terms.size() < 3 ? oar_step_down(server.handle(), 0, OAR_FOREVER) : oar_server_close(server.handle()));
        CHECK(leadership.ended(wait_max));
    });
    CHECK(terms.size() == 3 && terms[0] < terms[1] && terms[1] < terms[2]);

    auto failing = oarlock::Server::create(node_options(2), words());
    const auto fail_in_apply = [&](const oarlock::Leadership &) { expect_error([&] { (void)failing.propose("throw"); }, OAR_ERR_UNKNOWN); };
    CHECK(has(expect_error([&] { failing.while_leader(fail_in_apply); }, OAR_ERR_FENCED).what(), "the word is throw"));
    CHECK(has(failing.problems().at(0), "the word is throw"));
}

/* ---- Upgrades and state checks ------------------------------------------------------------------------------------- */

/* Version 2 doubles every count. */
class NewWords : public Words, public oarlock::Versioned, public oarlock::Typed, public oarlock::Admitter {
    std::pair<std::uint64_t, std::uint64_t> versions() const override { return {1, 2}; }
    void set_version(std::uint64_t active) override { version = active; }
    void migrate(std::uint64_t, const oarlock::Entry &) override {
        for (auto &pair : counts) pair.second *= 2;
    }
    std::vector<std::string> schema() const override { return {"words", "counts"}; }
    void set_schema(const std::optional<std::vector<std::string>> &active, bool) override { items = active; }
    void change_schema(const std::vector<std::string> &next) override { items = next; }
    void admit(Bytes command) const override {
        if (command == "throw") throw std::runtime_error("that word is forbidden");
    }
    std::string query(Bytes word) override {
        return word != "?" ? Words::query(word) : std::to_string(version) + " " + (items ? items->at(0) : "no schema");
    }

    std::uint64_t version = 0;
    std::optional<std::vector<std::string>> items;
};

static oarlock::Machine new_words() { return std::make_unique<NewWords>(); }

static void rolling_upgrade_migrates_and_renames() {
    oarlock::testing::Cluster cluster(words, 3, {"words"});
    oarlock::Client client = cluster.client();
    CHECK(client.propose("a", wait_max) == "1" && (client.upgrade(OAR_UPGRADE_HOLD, wait_max).flags & OAR_GROUP_HELD) != 0);
    cluster.stop(1);
    cluster.set_machine(new_words, oarlock::testing::Names{"tally"});
    CHECK(has(expect_error([&] { cluster.start(1); }, OAR_ERR_CONFIG).what(), "\"words\""));
    cluster.set_machine(new_words, oarlock::testing::Names{"tally", {"words"}});
    cluster.start(1);
    for (std::uint64_t id = 2; id <= 3; id++) cluster.settle(wait_max), cluster.stop(id), cluster.start(id);
    CHECK(client.query("?", wait_max) == "1 no schema");
    const auto rejected = expect_error([&] { (void)client.propose("throw", wait_max); }, OAR_ERR_REJECTED);
    CHECK(has(rejected.what(), "that word is forbidden") && !rejected.maybe_committed());
    wait_while([&] { return client.upgrade(OAR_UPGRADE_RELEASE, wait_max).version != 2; }); /* until all have reported */
    CHECK(client.query("?", wait_max) == "2 counts" && client.propose("a", wait_max) == "3");
    CHECK(client.upgrade().report == R"({"blockers":[]})");
}

class CentLedger : public Ledger, public oarlock::Versioned {
    std::pair<std::uint64_t, std::uint64_t> versions() const override { return {1, 2}; }
    void set_version(std::uint64_t) override {}
    void migrate(std::uint64_t, const oarlock::Entry &) override { sum *= 100; }
};

static void durable_machine_migrates_once() {
    const oarlock::Config config = single_server_config();
    {
        oarlock::Server server(config, 1, std::make_unique<Ledger>());
        CHECK(server.client().propose("5", wait_max) == "5");
        wait_while([&] { return server.query("", wait_max) != "1005"; }); /* wait for the timer */
    }
    for (int run = 0; run < 2; run++) {
        oarlock::Server server(config, 1, std::make_unique<CentLedger>());
        oarlock::Client client = server.client();
        wait_while([&] { return client.upgrade(OAR_UPGRADE_SHOW, wait_max).version != 2; });
        CHECK(client.query("", wait_max) == "100500");
    }
    oarlock::Server old(config, 1, std::make_unique<Ledger>());
    CHECK(has(expect_error([&] { old.wait_stopped(wait_max); }, OAR_ERR_FENCED).what(), "version 2"));
}

struct HashedWords : Words, oarlock::Hashed {
    std::uint64_t state_hash() const noexcept override { return counts.size() + skew; }
    void restore(oarlock::Reader &from) override { Words::restore(from), skew = 0; }
    std::atomic<std::uint64_t> skew{0};
};

static void replica_that_differs_is_replaced() {
    std::vector<std::shared_ptr<HashedWords>> machines;
    oarlock::testing::Cluster cluster([&] { return machines.emplace_back(std::make_shared<HashedWords>()); });
    oarlock::Client client = cluster.client();
    CHECK(client.propose("a", wait_max) == "1");
    wait_while([&] { return !client.verify(wait_max).agrees(); });
    machines.back()->skew = 7; /* server 3 */
    oarlock::CheckResult found;
    wait_while([&] { return (found = client.verify(wait_max)).verdict != OAR_VERDICT_DIFFERENT; });
    CHECK(has(found.report, R"("servers":[3])"));
    wait_while([&] { return cluster.leader(wait_max) == 3; });
    wait_while([&] { return client.verify(wait_max).verdict != OAR_VERDICT_DIFFERENT; });
    client.release_quarantine(1, wait_max);
    client.replace_state(3, wait_max);
    wait_while([&] { return !client.verify(wait_max).agrees(); });
    CHECK(machines.back()->skew == 0);
}

/* Its version 1 is not the old program's. */
class ChangedWords : public NewWords {
    std::string apply(const oarlock::Entry &entry) override { return Words::apply(entry) + "!"; }
};

static void checks_compare_two_programs() {
    const auto word = [](std::uint64_t random) { return std::string(1, static_cast<char>('a' + random % 5)); };
    oarlock::testing::CheckOptions options;
    options.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED, options.clusters = 1, options.commands = 50;
    const auto changed = [] { return oarlock::Machine(std::make_unique<ChangedWords>()); };
    CHECK(has(oarlock::testing::simulate_upgrade(words, new_words, word, word, options), "\"final\""));
    CHECK(has(oarlock::testing::check_state_machine(changed, word, word, options), "\"final\""));
    expect_error([&] { (void)oarlock::testing::simulate_upgrade(words, changed, word, word, options); }, OAR_ERR_CHECK_FAILED);
    CHECK(Words::alive == 0);
}

#include "applications.hpp"

#include "kv.hpp"

#define TEST(run) {#run, run}

int main(int argc, char **argv) {
    const std::pair<const char *, void (*)()> tests[] = {
        TEST(bytes_accepts_any_byte_container),
        TEST(errors_carry_status_and_message),
        TEST(config_can_be_changed_and_moved),
        TEST(calls_return_results_in_every_form),
        TEST(members_can_be_changed),
        TEST(exception_in_apply_stops_the_replica),
        TEST(server_restarts_from_its_snapshot),
        TEST(failed_start_destroys_the_machine),
        TEST(optional_base_classes_are_used),
        TEST(checks_find_a_broken_machine),
        TEST(custom_database_and_network_work),
        TEST(cluster_grows_and_shrinks),
        TEST(one_call_serves_every_start),
        TEST(listed_spare_joins_as_a_learner),
        TEST(witness_votes_and_executes_nothing),
        TEST(work_runs_once_in_each_term),
        TEST(rolling_upgrade_migrates_and_renames),
        TEST(durable_machine_migrates_once),
        TEST(replica_that_differs_is_replaced),
        TEST(checks_compare_two_programs),
        TEST(queries_wait_through_a_failover),
        TEST(feed_is_a_range_that_resumes),
        TEST(moved_in_state_starts_a_feed),
        TEST(members_share_ports_and_have_tags),
        TEST(durable_syncer_is_asked_to_sync),
        TEST(check_finds_a_sync_that_does_nothing),
        TEST(shards_route_keys_and_release_machines),
        TEST(kv_machine_keeps_its_keys_on_disk),
    };
    int failed = 0;
    std::setbuf(stdout, nullptr);
    for (const auto &[name, run] : tests) {
        if (argc > 1 && std::string(name).rfind(argv[1], 0) != 0) continue;
        char folder[] = "/tmp/oar-cpp-XXXXXX";
        if (mkdtemp(folder) == nullptr || chdir(folder) != 0) return 2;
        try {
            run();
            std::printf("ok     %s\n", name);
        } catch (const std::exception &e) {
            std::printf("FAILED %s: %s\n", name, e.what());
            failed++;
        }
        std::filesystem::remove_all(folder);
    }
    return failed == 0 ? 0 : 1;
}
