/* The test of the library's key-value store. tests.cpp includes this file after its helpers. */

/* A command adds a name, or removes it if it exists. One name is banned, and one brings too much. A query lists two
 * names, from the given one up to "x". */
class Guests : public oarlock::KvMachine {
    std::string apply(const oarlock::Entry &entry) override {
        if (!oarlock::kv::get(entry.command)) {
            oarlock::kv::put(entry.command, "");
            if (entry.command == "bulky") oarlock::kv::put("luggage", std::string(OAR_KV_BYTES_MAX + 1, 'x'));
            if (entry.command != "banned") return "came";
            oarlock::kv::rollback();
            return "sent away";
        }
        oarlock::kv::erase(entry.command);
        return "left";
    }
    std::string query(Bytes from) override {
        std::string names;
        int count = 0;
        oarlock::kv::scan(from, "x", [&](Bytes name, Bytes) {
            if (name == "throw") throw std::runtime_error("an unwelcome guest");
            names += name;
            return ++count < 2;
        });
        return names;
    }
};

static void kv_machine_keeps_its_keys_on_disk() {
    const auto node = node_options(1);
    {
        auto first = oarlock::Server::create(node, std::make_unique<Guests>());
        first.wait_ready(wait_max);
        for (const char *name : {"d", "c", "b", "a", "throw", "w", "x"}) CHECK(first.propose(name, wait_max) == "came");
        CHECK(first.propose("banned", wait_max) == "sent away");
        expect_error([&] { (void)first.propose("bulky", wait_max); }, OAR_ERR_TOO_LARGE);
        CHECK(first.propose("b", wait_max) == "left");
    }
    CHECK(std::filesystem::exists(node.data_dir + "/kv-state"));
    oarlock::Server server(node, std::make_unique<Guests>());
    server.wait_ready(wait_max);
    CHECK(has(expect_error([&] { (void)server.query("t", wait_max); }, OAR_ERR_QUERY).what(), "unwelcome"));
    CHECK(server.query("", wait_max) == "ac" && server.query("u", wait_max) == "w");
    expect_error([] { (void)oarlock::kv::get("a"); }, OAR_ERR_ORDER);
    oarlock::testing::CheckOptions options;
    options.commands = 20;
    oarlock::testing::check_state_machine([] { return std::make_unique<Guests>(); }, {}, {}, options);
}
