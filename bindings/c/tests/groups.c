/* Several groups in one server. */
#include "harness.h"

static const uint64_t ids[] = {1, 2, 3};
static struct machine machines[3][4]; /* by server and group */

static oar_group_options group_options(struct machine *m, size_t members) {
    oar_group_options o;
    OAR_INIT(&o);
    machine_init(m);
    o.machine = &machine_full, o.machine_user_data = m, o.members = ids, o.member_count = members;
    return o;
}

/* Starts a server with the groups 1 to 3. */
static oar_server *start_with_groups(oar_config *config, uint64_t id, size_t members) {
    machine_init(&machines[id - 1][1]);
    oar_server *server = start_server(config, id, &machine_full, &machines[id - 1][1]);
    for (uint64_t group = 2; group <= 3; group++) {
        oar_group_options o = group_options(&machines[id - 1][group], members);
        OK(oar_server_open_group(server, group, &o));
    }
    return server;
}

static oar_status propose_in(oar_server *server, uint64_t group, const char *command) {
    oar_propose_options o;
    OAR_INIT(&o);
    o.group = group;
    oar_status status = oar_server_wait_group_ready(server, group, WAIT_MAX);
    return status != OAR_OK ? status : oar_propose(server, &o, command, strlen(command), WAIT_MAX, NULL, NULL);
}

static void groups_keep_their_state_across_restarts(void) {
    struct machine *m = machines[0];
    oar_config *config = cluster_config(1, false);
    for (long run = 1; run <= 2; run++) {
        oar_server *server = start_with_groups(config, 1, run == 1 ? 1 : 0);
        OK(propose_in(server, 1, "+1"));
        OK(propose_in(server, 2, "+20"));
        OK(propose_in(server, 3, "+300"));
        OK(oar_server_snapshot(server, 3, WAIT_MAX));
        OK(oar_server_free(server));
        CHECK(m[1].sum == run && m[2].sum == 20 * run && m[3].sum == 300 * run && m[3].restored == run - 1);
        CHECK(m[1].destroyed == 1 && m[2].destroyed == 1 && m[3].destroyed == 1);
    }
    /* A state machine that does not start empty stops only its own group. */
    machine_init(&m[1]);
    oar_server *server = start_server(config, 1, &machine_full, &m[1]);
    oar_group_options o = group_options(&m[2], 1);
    m[2].sum = 40;
    OK(oar_server_open_group(server, 2, &o));
    FAILS_WITH(oar_server_wait_group_ready(server, 2, WAIT_MAX), OAR_ERR_FENCED, "results-2.json");
    IS(propose_in(server, 3, "+1"), OAR_ERR_NO_GROUP);
    OK(propose_in(server, 1, "+1"));
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

/* Two of three servers bootstrap a group, and then add the third. */
static void server_can_be_added_to_one_group(void) {
    oar_client_options o;
    oar_client *client;
    oar_identity who;
    oar_change joins;
    oar_order order;
    char *address;
    OAR_INIT(&o), OAR_INIT(&who), OAR_INIT(&joins), OAR_INIT(&order);
    oar_config *config = cluster_config(3, false);
    oar_server *s[3] = {start_with_groups(config, 1, 2), start_with_groups(config, 2, 2), start_with_groups(config, 3, 2)};
    o.group = 2;
    OK(oar_client_open(config, &o, &client));
    OK(oar_client_propose(client, NULL, "+5", 2, WAIT_MAX, NULL, NULL));
    CHECK(GET(machines[2][2].sum) == 0);
    OK(oar_server_identity(s[2], &who));
    OK(oar_config_value(config, "member.3.address", &address));
    joins.kind = OAR_CHANGE_ADD_VOTER, joins.id = 3, joins.address = address;
    memcpy(joins.store, who.store, sizeof joins.store);
    order.changes = &joins, order.change_count = 1;
    OK(oar_client_change_membership(client, &order, WAIT_MAX, NULL, NULL));
    OK(oar_server_close(s[0]));
    OK(oar_client_propose(client, NULL, "+2", 2, WAIT_MAX, NULL, NULL));
    EVENTUALLY(GET(machines[2][2].sum) == 7);
    CHECK(GET(machines[1][1].sum) == 0 && GET(machines[1][3].sum) == 0);
    oar_free(address);
    OK(oar_client_free(client));
    for (int i = 0; i < 3; i++) OK(oar_server_free(s[i]));
    OK(oar_config_free(config));
}

static void group_is_closed_erased_and_added_back(void) {
    oar_client_options o;
    oar_client *client;
    oar_identity who;
    oar_change change;
    oar_order order;
    oar_group_info info;
    char *address;
    OAR_INIT(&o), OAR_INIT(&who), OAR_INIT(&change), OAR_INIT(&order), OAR_INIT(&info);
    oar_config *config = cluster_config(2, false);
    oar_server *s[2] = {start_with_groups(config, 1, 2), start_with_groups(config, 2, 2)};
    struct machine *m = &machines[1][2];
    o.group = 2;
    OK(oar_client_open(config, &o, &client));
    OK(oar_client_propose(client, NULL, "+5", 2, WAIT_MAX, NULL, NULL));
    IS(oar_server_close_group(s[1], OAR_GROUP_DEFAULT, WAIT_MAX), OAR_ERR_ARGUMENT);
    IS(oar_server_erase_group(s[1], 2, WAIT_MAX), OAR_ERR_CHANGE_UNSAFE);
    CHECK(m->destroyed == 0);
    for (int i = 0; i < 2; i++) OK(oar_server_close_group(s[1], 2, WAIT_MAX));
    CHECK(m->destroyed == 1);
    oar_group_options again = group_options(m, 2);
    OK(oar_server_open_group(s[1], 2, &again));
    OK(oar_client_propose(client, NULL, "+1", 2, WAIT_MAX, NULL, NULL));
    EVENTUALLY(GET(m->sum) == 6);

    OK(oar_server_identity(s[1], &who));
    OK(oar_config_value(config, "member.2.address", &address));
    change.kind = OAR_CHANGE_REMOVE, change.id = 2;
    order.changes = &change, order.change_count = 1;
    EVENTUALLY(oar_client_change_membership(client, &order, WAIT_MAX, NULL, NULL) == OAR_OK);
    EVENTUALLY(oar_server_erase_group(s[1], 2, WAIT_MAX) == OAR_OK);
    CHECK(m->destroyed == 1);
    IS(oar_server_group_info(s[1], 2, &info), OAR_ERR_NO_GROUP);
    again = group_options(m, 2);
    OK(oar_server_open_group(s[1], 2, &again));
    change.kind = OAR_CHANGE_ADD_VOTER, change.address = address;
    memcpy(change.store, who.store, sizeof change.store);
    OK(oar_client_change_membership(client, &order, WAIT_MAX, NULL, NULL));
    EVENTUALLY(GET(m->sum) == 6);
    CHECK(GET(m->restored) == 1);
    oar_free(address);
    OK(oar_client_free(client));
    for (int i = 0; i < 2; i++) OK(oar_server_free(s[i]));
    CHECK(m->destroyed == 1);
    OK(oar_config_free(config));
}

/* A server on a replaced disk must not bootstrap its groups again. */
static void replaced_disk_does_not_bootstrap_groups(void) {
    oar_group_info info;
    OAR_INIT(&info);
    oar_config *config = cluster_config(1, true);
    set(config, "log.kind", "segments");
    OK(oar_server_format_joining(config, 1));
    oar_server *server = start_with_groups(config, 1, 1);
    oar_group_options o = group_options(&machines[0][0], 1);
    o.flags = OAR_OPEN_NEW_GROUP;
    OK(oar_server_open_group(server, UINT64_MAX, &o));
    OK(propose_in(server, UINT64_MAX, "+1"));
    OK(oar_server_group_info(server, 2, &info));
    CHECK(info.voters == 0 && info.term == 0);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

static void *pull_thread(void *server) {
    const uint32_t length = 0;
    oar_work work;
    for (OAR_INIT(&work);;) {
        OK(oar_work_next(server, OAR_WORK_ALL, WAIT_MAX, &work));
        if (work.kind == OAR_WORK_CLOSED) return NULL;
        CHECK(work.kind == OAR_WORK_APPLY && work.group == work.entries[0].command_len);
        OK(oar_work_done(server, work.id, OAR_OK, &length, sizeof length));
    }
}

static void work_items_name_their_group(void) {
    oar_server_options first;
    oar_server *server;
    oar_config *config = cluster_config(1, true);
    oar_group_options o = group_options(machines[0], 1);
    OAR_INIT(&first);
    first.flags = OAR_SERVER_PULL, first.pull_flags = OAR_PULL_NO_SNAPSHOTS;
    OK(oar_server_open(config, 1, &first, &server));
    OK(oar_server_start(server));
    FAILS_WITH(oar_server_open_group(server, 4, &o), OAR_ERR_ARGUMENT, "OAR_SERVER_PULL");
    o.machine = NULL, o.pull_flags = OAR_PULL_NO_SNAPSHOTS;
    OK(oar_server_open_group(server, 4, &o));
    pthread_t worker = spawn(pull_thread, server);
    OK(propose_in(server, 4, "four"));
    OK(propose_in(server, 1, "1"));
    OK(oar_server_close(server));
    join(worker);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

static void invalid_arguments_are_rejected(void) {
    const uint64_t twice[] = {1, 1};
    oar_config *config = cluster_config(1, false);
    oar_server *server = open_server(config, 1, &machine_full, &machines[0][1]);
    oar_group_options good = group_options(&machines[0][2], 1), o = good;
    IS(oar_server_open_group(NULL, 2, &o), OAR_ERR_HANDLE);
    IS(oar_server_open_group(server, 2, NULL), OAR_ERR_ARGUMENT);
    FAILS_WITH(oar_server_open_group(server, 2, &o), OAR_ERR_ORDER, "not started");
    OK(oar_server_start(server));
    FAILS_WITH(oar_server_open_group(server, 0, &o), OAR_ERR_ORDER, "group 1 is already open");
    o.member_count = 2;
    FAILS_WITH(oar_server_open_group(server, 2, &o), OAR_ERR_CONFIG, "initial members of group 2");
    o.members = twice;
    FAILS_WITH(oar_server_open_group(server, 2, &o), OAR_ERR_CONFIG, "twice");
    o.members = NULL;
    IS(oar_server_open_group(server, 2, &o), OAR_ERR_ARGUMENT);
    o = good, o.machine = NULL;
    IS(oar_server_open_group(server, 2, &o), OAR_ERR_ARGUMENT);
    o.flags = 4;
    IS(oar_server_open_group(server, 2, &o), OAR_ERR_FLAGS);
    OK(oar_server_close(server));
    IS(oar_server_open_group(server, 2, &good), OAR_ERR_CLOSED);
    OK(oar_server_free(server));
    CHECK(machines[0][2].destroyed == 0);
    OK(oar_config_free(config));
}

enum { OPENERS = 4, EACH = 100 };
static struct machine many[OPENERS * EACH];
static int tried, succeeded;

static void *open_groups_thread(void *server) {
    for (int i = 0; i < EACH; i++) {
        int n = ADD(tried);
        oar_group_options o = group_options(&many[n - 1], 1);
        oar_status status = oar_server_open_group(server, (uint64_t)n + 1, &o);
        CHECK(status == OAR_OK || status == OAR_ERR_CLOSED || status == OAR_ERR_HANDLE);
        if (status == OAR_OK) ADD(succeeded);
    }
    return NULL;
}

static void groups_can_be_opened_during_free(void) {
    pthread_t threads[OPENERS];
    oar_server *server = start_single(&machine_full, machines[0]);
    for (int i = 0; i < OPENERS; i++) threads[i] = spawn(open_groups_thread, server);
    EVENTUALLY(GET(succeeded) > 10);
    OK(oar_server_free(server));
    for (int i = 0; i < OPENERS; i++) join(threads[i]);
    for (int i = 0; i < tried; i++) succeeded -= many[i].destroyed;
    CHECK(succeeded == 0);
}

/* If many calls are pending, their results are delivered when a batch ends. A rejected call must not wait for the batch
 * of another group. */
static void rejection_does_not_wait_for_a_hung_group(void) {
    enum { STUCK = 8 };
    oar_call *stuck[STUCK];
    oar_propose_options o;
    OAR_INIT(&o);
    oar_server *server = start_single(&machine_full, machines[0]);
    oar_group_options leaderless = group_options(&machines[0][2], 0);
    OK(oar_server_open_group(server, 2, &leaderless));
    gate_shut(&machines[0][0].gate);
    for (int i = 0; i < STUCK; i++) OK(oar_propose_start(server, NULL, "gate", 4, &stuck[i]));
    EVENTUALLY(gate_inside(&machines[0][0].gate) == 1);
    o.group = 2;
    IS(oar_propose(server, &o, "+1", 2, WAIT_MAX, NULL, NULL), OAR_ERR_NOT_READY);
    gate_open(&machines[0][0].gate);
    for (int i = 0; i < STUCK; i++) {
        OK(oar_call_wait(stuck[i], WAIT_MAX, NULL, NULL));
        OK(oar_call_free(stuck[i]));
    }
    OK(oar_server_free(server));
}

/* A backup or a membership change that names no group covers all groups. */
static void unnamed_group_is_rejected(void) {
    oar_client_options options;
    oar_client *unnamed, *named;
    oar_change change;
    oar_order request;
    OAR_INIT(&options), OAR_INIT(&change), OAR_INIT(&request);
    oar_config *config = cluster_config(1, false);
    oar_server *server = start_with_groups(config, 1, 1);
    for (uint64_t group = 1; group <= 3; group++) OK(propose_in(server, group, "+1"));
    options.group = 1;
    OK(oar_client_open(config, NULL, &unnamed));
    OK(oar_client_open(config, &options, &named));
    change.kind = OAR_CHANGE_ADDRESS, change.id = 1, change.address = "127.0.0.1:1";
    request.changes = &change, request.change_count = 1;
    OK(oar_client_backup(unnamed, "all.backup", WAIT_MAX));
    FAILS_WITH(oar_client_backup(named, "all.backup", WAIT_MAX), OAR_ERR_IO, "group 2, which the new backup lacks");
    FAILS_WITH(oar_server_leave(server, WAIT_MAX), OAR_ERR_CHANGE_IMPOSSIBLE, "no group was changed");
    CHECK(info_of(server).membership_index == 0);
    oar_group_info before, after;
    OAR_INIT(&before), OAR_INIT(&after);
    OK(oar_client_change_membership(unnamed, &request, WAIT_MAX, NULL, NULL));
    OK(oar_server_group_info(server, 3, &before));
    change.address = "127.0.0.1:2";
    OK(oar_change_membership(server, &request, WAIT_MAX, NULL, NULL));
    OK(oar_server_group_info(server, 3, &after));
    CHECK(0 < before.membership_index && before.membership_index < after.membership_index);
    OK(oar_client_backup(named, "one.backup", WAIT_MAX));
    OK(oar_client_change_membership(named, &request, WAIT_MAX, NULL, NULL));
    request.group = 1;
    OK(oar_change_membership(server, &request, WAIT_MAX, NULL, NULL));
    OK(oar_server_free(server));

    /* With no server to ask, the check for other groups ends at the timeout or when the client is closed. */
    oar_call *call;
    request.group = 0, request.kind = OAR_ORDER_CHANGE;
    IS(oar_client_change_membership(unnamed, &request, 50 * OAR_MILLISECOND, NULL, NULL), OAR_ERR_NOT_SENT);
    CHECK(last_cause() == OAR_ERR_TIMEOUT);
    OK(oar_client_order_start(unnamed, &request, &call));
    OK(oar_client_free(unnamed));
    IS(oar_call_wait(call, 0, NULL, NULL), OAR_ERR_CLOSED);
    OK(oar_call_free(call));
    OK(oar_client_free(named));
    OK(oar_config_free(config));
}

const struct test groups_tests[] = {
    TEST(groups, unnamed_group_is_rejected),
    TEST(groups, rejection_does_not_wait_for_a_hung_group),
    TEST(groups, groups_keep_their_state_across_restarts),
    TEST(groups, server_can_be_added_to_one_group),
    TEST(groups, group_is_closed_erased_and_added_back),
    TEST(groups, replaced_disk_does_not_bootstrap_groups),
    TEST(groups, work_items_name_their_group),
    TEST(groups, invalid_arguments_are_rejected),
    TEST(groups, groups_can_be_opened_during_free),
    {NULL, NULL},
};
