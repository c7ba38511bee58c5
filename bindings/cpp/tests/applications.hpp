/* Tests of waiting queries, the feed, large states and moving in. They are part of tests.cpp, whose helpers they use,
 * because each further translation unit would compile the whole wrapper again. */

/* Its query waits until the word has been counted. */
struct AwaitedWords : Words {
    std::string apply(const oarlock::Entry &entry) override { return oarlock::mark_changed(entry.command), Words::apply(entry); }
    std::string query(Bytes word) override {
        if (counts.count(std::string(word)) != 0) return Words::query(word);
        refusals++;
        throw oarlock::NotYet{"another topic", word};
    }
    static inline std::atomic<int> refusals;
};

template <class F> static void eventually(F &&holds) {
    for (const auto until = std::chrono::steady_clock::now() + wait_max; !holds(); std::this_thread::sleep_for(1ms))
        CHECK(std::chrono::steady_clock::now() < until);
}

static void queries_wait_through_a_failover() {
    oarlock::mark_changed("outside a server, this does nothing");
    oarlock::testing::Cluster cluster([] { return std::make_unique<AwaitedWords>(); });
    oarlock::Client client = cluster.client();
    auto future = client.query_future("late");
    eventually([] { return AwaitedWords::refusals >= 2; }); /* the second run parks the query */
    client.propose("late", wait_max);
    CHECK(future.wait_for(wait_max) == std::future_status::ready && future.get() == "1");

    auto pending = client.query_start("later"), cancelled = client.query_start("never");
    CHECK(!pending.wait(10ms));
    cancelled.cancel();
    CHECK(expect_error([&] { cancelled.wait(wait_max); }, OAR_ERR_NOT_SENT).cause == OAR_ERR_CANCELLED);
    CHECK(expect_error([&] { client.query("never", 10ms); }, OAR_ERR_NOT_SENT).cause == OAR_ERR_TIMEOUT);
    cluster.crash(cluster.leader(wait_max));
    client.propose("later", wait_max);
    CHECK(pending.wait(wait_max) == "1");
    auto open = client.query_start("never");
    client.close();
    expect_error([&] { open.wait(wait_max); }, OAR_ERR_CLOSED);
}

static void feed_is_a_range_that_resumes() {
    oarlock::testing::Cluster cluster(words);
    oarlock::Client client = cluster.client();
    std::vector<std::pair<std::uint64_t, std::string>> proposed, fed;
    const auto propose = [&](const std::string &word) { proposed.emplace_back(client.propose_indexed(word, wait_max).index, word); };
    oarlock::Feed feed = client.feed();
    propose("0");
    oarlock::FeedOptions resume;
    for (const oarlock::FeedItem &item : feed) {
        fed.emplace_back(item.index, item.data);
        resume = {item.index + 1, item.chain};
        if (fed.size() == 3) cluster.crash(cluster.leader(wait_max));
        if (fed.size() < 6) propose(std::to_string(fed.size()));
        else feed.close();
    }
    CHECK(fed == proposed);
    expect_error([&] { feed.next(); }, OAR_ERR_CLOSED);
    feed = client.feed(resume);
    CHECK(!feed.next(10ms) && feed.fd() >= 0);
    propose("last");
    CHECK(feed.next(wait_max).value().index == proposed.back().first);
    expect_error([&] { (void)client.feed({proposed.back().first + 1000}).begin(); }, OAR_ERR_FEED_AHEAD);
}

static void moved_in_state_starts_a_feed() {
    auto old = std::make_unique<Words>();
    old->counts["old"] = 7;
    CHECK(oarlock::backup_machine(std::move(old), "old.backup", {"words", "", 900}).last_index == 900);
    expect_error([] { oarlock::backup_machine(words(), "old.backup"); }, OAR_ERR_EXISTS);
    oarlock::ServerOptions options;
    options.application = "words";
    auto server = oarlock::Server::create_from_backup(node_options(1), words(), "old.backup", options);
    server.wait_ready(wait_max);
    try {
        (void)server.feed().next(wait_max);
        CHECK(false);
    } catch (const oarlock::FeedGone &e) {
        CHECK(e.status == OAR_ERR_FEED_GONE && e.first > 900);
    }
    std::string state;
    for (const oarlock::FeedItem &item : server.feed({0, 0, true})) {
        if (item.kind == OAR_ITEM_SNAPSHOT_END) break;
        state += item.data;
    }
    CHECK(state == "old=7\n.");
}

/* Returns one end of a new connection, and gives the other to a shared port. */
static int connect_to(const oarlock::SharedPort &port) {
    int ends[2];
    CHECK(socketpair(AF_UNIX, SOCK_STREAM, 0, ends) == 0);
    (void)port.accept(ends[1]); /* without a server, the connection just ends */
    CHECK(::close(ends[1]) == 0);
    return ends[0];
}

static void members_share_ports_and_have_tags() {
    auto one = node_options(1), two = node_options(2);
    one.name = "first", one.tags = {{"api", "a=b"}};
    oarlock::ServerOptions first_options, second_options;
    const auto first_port = first_options.shared_port = std::make_shared<oarlock::SharedPort>();
    const auto second_port = second_options.shared_port = std::make_shared<oarlock::SharedPort>();
    first_options.dial = second_options.dial = [=](const std::string &address, int) {
        return connect_to(address == one.address ? *first_port : *second_port);
    };
    CHECK(!first_port->accept(-1) && oarlock::SharedPort::recognize("GET / HTTP/1.1") == OAR_OWNER_APPLICATION);
    auto first = oarlock::Server::create(one, words(), {}, first_options);
    auto second = oarlock::Server::join(two, words(), one.address, wait_max, second_options);
    eventually([&] { return second.profile(1).name == "first"; });
    CHECK(second.profile(1).tags == one.tags && first.client().profile(1, wait_max).tags == one.tags && first.profile(2).tags.empty());
    expect_error([&] { first.profile(3); }, OAR_ERR_NOT_FOUND);
}

/* Ledger derives from Durable itself, so this state machine holds one. */
struct SyncedLedger : oarlock::StateMachine, oarlock::DurableSyncer {
    std::string apply(const oarlock::Entry &entry) override { return ledger.apply(entry); }
    std::string query(Bytes question) override { return ledger.query(question); }
    oarlock::Snapshot snapshot() override { return ledger.snapshot(); }
    void restore(oarlock::Reader &from) override { ledger.restore(from); }
    std::uint64_t load(const std::function<void(Bytes, Bytes)> &add) override { return ledger.load(add); }
    void commit(std::uint64_t index, const oarlock::Records &changes, bool all) override { ledger.commit(index, changes, all); }
    void sync(std::uint64_t index) override { synced = index; }

    Ledger ledger;
    std::atomic<std::uint64_t> synced{0};
};

static void durable_syncer_is_asked_to_sync() {
    const auto machine = std::make_shared<SyncedLedger>();
    auto server = oarlock::Server::create(node_options(1), machine);
    const std::uint64_t index = server.client().propose_indexed("5", wait_max).index;
    eventually([&] { return (server.group_info().flags & OAR_GROUP_FINALIZED) != 0; });
    server.snapshot(wait_max);
    CHECK(index > 0 && machine->synced >= index);
}

/* Keeps the words on a pretended disk, where only a sync makes a commit safe. */
struct StoredWords : Words, oarlock::DurableSyncer {
    struct Stored {
        std::uint64_t index = 0;
        std::map<std::string, int> counts;
        std::map<std::string, std::string> records;
    } cached, safe;
    bool skips_sync = false;

    std::string apply(const oarlock::Entry &entry) override { return std::to_string(++counts[std::to_string(entry.command.size())]); }
    std::uint64_t load(const std::function<void(Bytes, Bytes)> &add) override {
        for (const auto &[key, value] : cached.records) add(key, value);
        return counts = cached.counts, cached.index;
    }
    void commit(std::uint64_t index, const oarlock::Records &records, bool all) override {
        if (all) cached.records.clear();
        for (const oarlock::Record &r : records) {
            if (r.value) cached.records[std::string(r.key)] = *r.value;
            else cached.records.erase(std::string(r.key));
        }
        cached.index = index, cached.counts = counts;
    }
    void sync(std::uint64_t) override {
        if (!skips_sync) safe = cached;
    }
};

static void check_finds_a_sync_that_does_nothing() {
    const auto run = [](bool skips_sync) {
        oarlock::testing::CheckOptions options;
        options.flags = OAR_CHECK_SNAPSHOTS_UNCHECKED, options.commands = 60;
        const auto make = [=] {
            auto machine = std::make_unique<StoredWords>();
            machine->skips_sync = skips_sync;
            return machine;
        };
        const auto reopen = [&](std::shared_ptr<oarlock::StateMachine> crashed) {
            auto machine = make();
            machine->cached = machine->safe = static_cast<StoredWords &>(*crashed).safe;
            return machine;
        };
        oarlock::testing::check_durable([&] { return make(); }, reopen, {}, {}, options);
    };
    run(false);
    CHECK(has(expect_error([&] { run(true); }, OAR_ERR_CHECK_FAILED).what(), "but sync had made index"));
    CHECK(Words::alive == 0);
}

static void shards_route_keys_and_release_machines() {
    std::atomic<int> attempts{0}, dropped{0};
    std::atomic<bool> failing{true};
    oarlock::ServerOptions options;
    options.kinds["words"].create = [&](const oarlock::ShardInfo &shard) {
        CHECK(shard.set == "texts" && shard.kind == "words" && shard.count == 4 && shard.number < 4 && !shard.dir.empty());
        if (shard.number == 2 && failing) throw std::runtime_error("attempt " + std::to_string(++attempts));
        return std::make_unique<AwaitedWords>();
    };
    options.kinds["words"].drop = [&](const oarlock::ShardInfo &) { dropped++; };
    const oarlock::Config config = single_server_config();
    oarlock::Server server(config, 1, std::make_unique<Words>(), options);
    oarlock::Client client = server.client();
    auto creating = std::async(std::launch::async, [&] { return client.create_shards("texts", {"words", 4}, wait_max); });
    eventually([&] {
        const auto problems = server.problems();
        return !problems.empty() && has(problems.back(), "attempt ");
    });
    failing = false;
    const oarlock::Shards texts = creating.get();
    CHECK(Words::alive == 5 && texts.options().kind == "words" && texts.options().replicas == 3);

    auto waiting = texts["ada"].query_future("ada"); /* the call outlives the temporary Client */
    CHECK(texts["ada"].propose("ada", wait_max) == "1" && waiting.get() == "1");
    CHECK(client.shards("texts", wait_max).shard(oarlock::shard_of("ada", 4)).propose("ada", wait_max) == "2");
    for (oarlock::Client &shard : texts.all()) CHECK(shard.propose("all", wait_max) == "1");
    CHECK(has(client.list_shards_json(wait_max), "\"texts\""));
    expect_error([&] { client.create_shards("texts", {"words", 5}, wait_max); }, OAR_ERR_SHARDS_EXIST);
    expect_error([&] { client.drain(1, wait_max); }, OAR_ERR_PLACEMENT);

    client.delete_shards("texts", wait_max);
    eventually([&] { return dropped >= 4 && Words::alive == 1; });
    expect_error([&] { client.shards("texts", wait_max); }, OAR_ERR_NO_SHARDS);
}
