/* Versions, admission, and a client's calls for upgrades and state checks. bindings/parity has more scenarios. */
#include "harness.h"

static const uint64_t only_server[] = {1};

static oar_status set_version(void *m, uint64_t active) { return (void)m, (void)active, OAR_OK; }

static oar_status migrate(void *m, uint64_t to, const oar_entry *entry) {
    CHECK(to == 2 && entry->index > 0 && entry->command_len == 0);
    ((struct machine *)m)->sum *= 100;
    return OAR_OK;
}

static oar_status admit(void *m, const void *command, size_t len) {
    (void)m;
    return len > 0 && *(const char *)command == '+' ? OAR_OK : oar_fail("not an addition");
}

/* Opens group 2 with a state machine that implements the versions from 1 to `highest`. */
static void open_second_group(oar_server *server, struct machine *m, uint64_t highest) {
    oar_declaration declaration;
    oar_group_options o;
    oar_state_machine callbacks = machine_full;
    OAR_INIT(&declaration), OAR_INIT(&o);
    machine_init(m);
    declaration.version_min = 1, declaration.version_max = highest;
    callbacks.declaration = &declaration, callbacks.set_version = set_version, callbacks.migrate = migrate, callbacks.admit = admit;
    o.machine = &callbacks, o.machine_user_data = m, o.members = only_server, o.member_count = 1;
    OK(oar_server_open_group(server, 2, &o));
    OK(oar_server_wait_group_ready(server, 2, WAIT_MAX));
}

static void each_group_has_its_own_version(void) {
    struct machine first, second;
    oar_client_options second_group;
    oar_client *client, *unnamed;
    oar_upgrade_info info;
    uint32_t verdict;
    OAR_INIT(&second_group), OAR_INIT(&info);
    second_group.group = 2;
    oar_config *config = cluster_config(1, false);
    for (uint64_t highest = 1; highest <= 2; highest++) {
        machine_init(&first);
        oar_server *server = start_server(config, 1, &machine_full, &first);
        open_second_group(server, &second, highest);
        OK(oar_client_open(config, &second_group, &client));
        OK(oar_client_open(config, NULL, &unnamed));
        FAILS_WITH(oar_client_release_quarantine(unnamed, 1, WAIT_MAX), OAR_ERR_ARGUMENT, "oar_client_options.group");
        OK(oar_client_upgrade(unnamed, OAR_UPGRADE_SHOW, WAIT_MAX, &info, NULL));
        CHECK(info.version == 1 && info.version_max == highest); /* the second group is held at version 1 */
        OK(oar_client_verify(unnamed, 0, WAIT_MAX, &verdict, NULL));
        CHECK(verdict == OAR_VERDICT_EQUAL);
        FAILS_WITH(oar_client_propose(client, NULL, "fail now", 8, WAIT_MAX, NULL, NULL), OAR_ERR_REJECTED, "not an addition");
        OK(oar_client_propose(client, NULL, "+5", 2, WAIT_MAX, NULL, NULL));
        OK(oar_client_upgrade(client, highest == 1 ? OAR_UPGRADE_HOLD : OAR_UPGRADE_RELEASE, WAIT_MAX, &info, NULL));
        CHECK(info.version == highest && info.version_min == 1 && info.version_max == highest);
        CHECK(info.flags == (highest == 1 ? OAR_GROUP_FINALIZED | OAR_GROUP_HELD : OAR_GROUP_FINALIZED));
        OK(oar_client_verify(client, OAR_VERIFY_DISMISS, WAIT_MAX, &verdict, NULL));
        CHECK(verdict == OAR_VERDICT_EQUAL);
        CHECK(info_of(server).version == 1 && !(info_of(server).flags & OAR_GROUP_HELD));
        OK(oar_client_free(client));
        OK(oar_client_free(unnamed));
        OK(oar_server_free(server));
    }
    CHECK(second.sum == 1000 && first.sum == 0);
    OK(oar_config_free(config));
}

static uint32_t schema_flags;

static oar_status set_schema(void *m, const char *const *items, size_t count, uint32_t flags) {
    PUT(schema_flags, flags);
    return (void)m, (void)items, (void)count, OAR_OK;
}

static oar_status change_schema(void *m, const char *const *items, size_t count) { return (void)m, (void)items, (void)count, OAR_OK; }

static oar_status inspect(void *m, oar_buf *report) {
    const char text[] = "{\"problems\": [\"the carry is not stored\"], \"attribute_hash\": 18446744073709551615}";
    return (void)m, oar_buf_append(report, text, sizeof text - 1);
}

/* The first run has the structs of ABI 1.4, so the library must neither read nor write their later fields. */
static void only_a_machine_that_declares_a_level_gets_it(void) {
    const char *const schema[] = {"sum"};
    for (int old = 1; old >= 0; old--) {
        oar_config *config = cluster_config(1, true);
        struct machine m;
        oar_client *client;
        char *status;
        oar_declaration declaration = {.schema = schema, .schema_count = 1, .level_max = 2};
        oar_upgrade_info info = {.struct_size = old ? offsetof(oar_upgrade_info, level) : sizeof info, .level = 77};
        oar_state_machine callbacks = machine_full;
        declaration.struct_size = old ? offsetof(oar_declaration, level_max) : sizeof declaration;
        callbacks.struct_size = old ? offsetof(oar_state_machine, inspect) : sizeof callbacks;
        callbacks.declaration = &declaration, callbacks.set_schema = set_schema, callbacks.change_schema = change_schema;
        callbacks.inspect = inspect;
        machine_init(&m);
        oar_server *server = start_server(config, 1, &callbacks, &m);
        OK(oar_client_open(config, NULL, &client));
        OK(oar_client_upgrade(client, OAR_UPGRADE_LEVEL_2, WAIT_MAX, &info, NULL));
        CHECK(old ? info.level == 77 : info.level == 2 && info.level_max == 2 && info.level_due == 0);
        OK(oar_server_status_json(server, &status));
        CHECK((strstr(status, "the carry is not stored") == NULL) == old);
        oar_free(status);
        OK(oar_client_free(client));
        OK(oar_server_free(server));
        CHECK(old ? schema_flags == 0 : OAR_SCHEMA_LEVEL(schema_flags) == 2);
        OK(oar_config_free(config));
    }
}

static void a_python_class_that_cannot_declare_its_level_is_refused(void) {
    const char *const schema[] = {"state object"};
    const oar_declaration declaration = {.struct_size = offsetof(oar_declaration, level_max), .schema = schema, .schema_count = 1};
    oar_config *config = cluster_config(1, false);
    oar_state_machine callbacks = machine_full;
    oar_server *server;
    struct machine m;
    machine_init(&m);
    callbacks.declaration = &declaration, callbacks.set_schema = set_schema, callbacks.change_schema = change_schema;
    const oar_server_options options = {.struct_size = sizeof options, .machine = &callbacks, .machine_user_data = &m};
    FAILS_WITH(oar_server_open(config, 1, &options, &server), OAR_ERR_ARGUMENT, "upgrade the package");
    OK(oar_config_free(config));
}

static void a_later_release_adds_a_schema_without_declaring_a_level(void) {
    const char *const schema[] = {"sum"};
    oar_declaration declaration = {.schema = schema, .schema_count = 1};
    oar_config *config = cluster_config(1, false);
    oar_state_machine callbacks = machine_full;
    for (int release = 1; release <= 3; release++) {
        struct machine m;
        oar_client *client;
        declaration.struct_size = release == 2 ? offsetof(oar_declaration, level_max) : sizeof declaration;
        machine_init(&m);
        oar_server *server = start_server(config, 1, &callbacks, &m);
        OK(oar_client_open(config, NULL, &client));
        OK(oar_client_upgrade(client, OAR_UPGRADE_LEVEL_2, WAIT_MAX, NULL, NULL));
        OK(oar_client_free(client));
        OK(oar_server_free(server));
        callbacks.declaration = &declaration, callbacks.set_schema = set_schema, callbacks.change_schema = change_schema;
    }
    CHECK(schema_flags == 0);
    OK(oar_config_free(config));
}

static uint64_t entry_level;

static oar_status apply_noting_level(void *m, const oar_entry *entries, size_t count, oar_results *results) {
    PUT(entry_level, entries[count - 1].level);
    return machine_full.apply(m, entries, count, results);
}

static void entries_have_the_level_that_a_machine_without_a_schema_declares(void) {
    const char *const no_items[] = {NULL};
    const struct {
        oar_declaration declaration;
        uint64_t level;
    } cases[] = {{{.level_max = 0}, 4}, {{.level_max = 2}, 2}, {{.schema = no_items}, 2}, {{.schema = no_items, .level_max = 3}, 3}};
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        struct machine m;
        oar_client *client;
        oar_declaration declaration = cases[i].declaration;
        oar_state_machine callbacks = machine_full;
        declaration.struct_size = sizeof declaration;
        callbacks.declaration = &declaration, callbacks.apply = apply_noting_level;
        machine_init(&m);
        oar_server *server = start_single_with_client(&callbacks, &m, &client);
        OK(oar_client_propose(client, NULL, "+5", 2, WAIT_MAX, NULL, NULL));
        OK(oar_client_free(client));
        OK(oar_server_free(server));
        CHECK(entry_level == cases[i].level);
    }
}

static void invalid_arguments_change_nothing(void) {
    struct machine m;
    oar_client *client;
    oar_upgrade_info info;
    uint32_t verdict;
    char *report;
    machine_init(&m);
    oar_server *server = start_single_with_client(&machine_full, &m, &client);
    OAR_INIT(&info);
    info.struct_size = 4;
    IS(oar_client_upgrade(client, OAR_UPGRADE_HOLD, WAIT_MAX, &info, &report), OAR_ERR_STRUCT_SIZE);
    CHECK(report == NULL);
    IS(oar_client_upgrade(client, 256 + OAR_UPGRADE_HOLD, WAIT_MAX, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_client_upgrade(client, OAR_UPGRADE_RELEASE + 1, WAIT_MAX, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_client_upgrade(NULL, OAR_UPGRADE_HOLD, WAIT_MAX, NULL, NULL), OAR_ERR_HANDLE);
    IS(oar_client_verify(client, 2, WAIT_MAX, &verdict, NULL), OAR_ERR_FLAGS);
    IS(oar_client_verify(client, 0, WAIT_MAX, NULL, NULL), OAR_ERR_ARGUMENT);
    IS(oar_client_replace_state(client, 0, WAIT_MAX), OAR_ERR_ARGUMENT);
    CHECK(oar_client_release_quarantine(client, 7, WAIT_MAX) != OAR_OK && !(last_class_bits() & OAR_CLASS_MAYBE_COMMITTED));
    HAS(oar_last_error(), "server 7");
    OK(oar_client_release_quarantine(client, 1, WAIT_MAX));
    OAR_INIT(&info);
    OK(oar_client_upgrade(client, OAR_UPGRADE_SHOW, WAIT_MAX, &info, &report));
    CHECK(info.flags == OAR_GROUP_FINALIZED && strcmp(report, "{\"blockers\":[]}") == 0);
    oar_free(report);
    OK(oar_client_close(client));
    IS(oar_client_upgrade(client, OAR_UPGRADE_HOLD, WAIT_MAX, NULL, NULL), OAR_ERR_CLOSED);
    OK(oar_client_free(client));
    OK(oar_server_free(server));
}

static void *verify_until_closed(void *client) {
    uint32_t verdict;
    IS(oar_client_verify(client, 0, OAR_FOREVER, &verdict, NULL), OAR_ERR_CLOSED);
    return NULL;
}

static void a_timeout_or_close_ends_the_wait(void) {
    char address[64];
    oar_client_options o;
    oar_client *client;
    OAR_INIT(&o);
    const int listener = silent_server(address, sizeof address);
    o.servers = address, o.group = OAR_GROUP_DEFAULT;
    OK(oar_client_open(NULL, &o, &client));
    const pthread_t waiting = spawn(verify_until_closed, client);
    CHECK(oar_client_upgrade(client, OAR_UPGRADE_HOLD, 50 * OAR_MILLISECOND, NULL, NULL) != OAR_OK);
    CHECK(last_cause() == OAR_ERR_TIMEOUT && !(last_class_bits() & OAR_CLASS_MAYBE_COMMITTED));
    OK(oar_client_close(client));
    join(waiting);
    OK(oar_client_free(client));
    close(listener);
}

const struct test upgrades_tests[] = {
    TEST(upgrades, each_group_has_its_own_version),
    TEST(upgrades, only_a_machine_that_declares_a_level_gets_it),
    TEST(upgrades, a_python_class_that_cannot_declare_its_level_is_refused),
    TEST(upgrades, a_later_release_adds_a_schema_without_declaring_a_level),
    TEST(upgrades, entries_have_the_level_that_a_machine_without_a_schema_declares),
    TEST(upgrades, invalid_arguments_change_nothing),
    TEST(upgrades, a_timeout_or_close_ends_the_wait),
    {NULL, NULL},
};
