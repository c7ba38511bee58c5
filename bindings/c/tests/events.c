/* Events and log lines of a server. */
#include "harness.h"

static struct machine machine;
static oar_config *config;
static oar_server *server;

static oar_event next_event(oar_events *events) {
    oar_event e;
    OAR_INIT(&e);
    OK(oar_events_next(events, WAIT_MAX, &e));
    CHECK(e.text != NULL && e.component != NULL && e.kind != 0);
    return e;
}

static void events_report_roles_and_snapshots(void) {
    oar_events *events;
    oar_event e;
    bool leads = false, knows = false;
    machine_init(&machine);
    config = cluster_config(1, true);
    server = open_server(config, 1, &machine_full, &machine);
    OK(oar_events_open(server, NULL, &events));
    OAR_INIT(&e);
    IS(oar_events_next(events, 0, &e), OAR_ERR_TIMEOUT);
    IS(oar_events_next(events, 20 * OAR_MILLISECOND, &e), OAR_ERR_TIMEOUT);
    OK(oar_server_start(server));
    while (!leads || !knows) {
        e = next_event(events);
        CHECK(e.kind != OAR_EVENT_LOG && e.group == 1);
        if (e.kind == OAR_EVENT_ROLE && e.role == OAR_ROLE_LEADER) leads = e.term > 0;
        if (e.kind == OAR_EVENT_LEADER && e.server == 1) knows = true;
        if (e.kind == OAR_EVENT_ROLE && e.server == 1) knows = true;
    }
    add(server, 1, 1);
    OK(oar_server_snapshot(server, 0, WAIT_MAX));
    do e = next_event(events);
    while (e.kind != OAR_EVENT_SNAPSHOT);
    CHECK(e.index > 0);
    OK(oar_server_close(server));
    oar_status status;
    do OAR_INIT(&e);
    while ((status = oar_events_next(events, WAIT_MAX, &e)) == OAR_OK); /* earlier events are still delivered */
    IS(status, OAR_ERR_CLOSED);
    OK(oar_server_free(server));
    OAR_INIT(&e);
    IS(oar_events_next(events, OAR_FOREVER, &e), OAR_ERR_CLOSED); /* the handle outlives the server */
    OK(oar_events_free(events));
    IS(oar_events_free(events), OAR_ERR_HANDLE);
    OK(oar_config_free(config));
}

static void log_lines_arrive_as_events(void) {
    oar_events_options o;
    oar_events *events, *few;
    machine_init(&machine);
    config = cluster_config(1, true);
    server = open_server(config, 1, &machine_full, &machine);
    OAR_INIT(&o);
    o.log_levels = "debug", o.room = 4096;
    OK(oar_events_open(server, &o, &events));
    o.log_levels = "error", o.room = 2; /* no log lines, and the smallest possible queue */
    OK(oar_events_open(server, &o, &few));
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    oar_event e;
    do e = next_event(events);
    while (e.kind != OAR_EVENT_LOG);
    CHECK(e.text[0] != '\0' && e.component[0] != '\0' && e.level >= -4 && e.level <= 8 && strchr(e.text, '\n') == NULL);
    for (long i = 1; i <= 20; i++) {
        add(server, 1, i);
        OK(oar_server_snapshot(server, 0, WAIT_MAX));
    }
    OK(oar_server_close(server));
    uint64_t dropped = 0, got = 0;
    oar_status status;
    for (;;) { /* drain the small queue */
        OAR_INIT(&e);
        if ((status = oar_events_next(few, 0, &e)) != OAR_OK) break;
        CHECK(e.kind != OAR_EVENT_LOG);
        if (e.kind == OAR_EVENT_DROPPED_EVENTS) dropped += e.dropped;
        got++;
    }
    IS(status, OAR_ERR_CLOSED);
    CHECK(got <= 4 && dropped > 0);
    OK(oar_events_free(few));
    OK(oar_events_free(events));
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

/* A slow subscriber learns how many events were dropped. */
static void dropped_events_are_counted(void) {
    oar_events_options o;
    oar_events *events, *all;
    uint64_t dropped = 0, seen = 0, whole = 0;
    oar_event e;
    machine_init(&machine);
    config = cluster_config(1, true);
    server = open_server(config, 1, &machine_full, &machine);
    OAR_INIT(&o);
    o.room = 4;
    OK(oar_events_open(server, &o, &events));
    o.room = 1 << 16;
    OK(oar_events_open(server, &o, &all));
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    long sum = 0;
    for (; sum < 20;) {
        add(server, 1, sum + 1), sum++;
        OK(oar_server_snapshot(server, 0, WAIT_MAX));
    }
    for (int i = 0; i < 4; i++) (void)next_event(events), seen++; /* make space in the queue */
    while (dropped == 0) {
        add(server, 1, sum + 1), sum++;
        OK(oar_server_snapshot(server, 0, WAIT_MAX));
        e = next_event(events);
        if (e.kind == OAR_EVENT_DROPPED_EVENTS) dropped = e.dropped;
    }
    CHECK(dropped > 0);
    OK(oar_server_close(server));
    OAR_INIT(&e);
    while (oar_events_next(all, 0, &e) == OAR_OK) whole += e.kind != OAR_EVENT_DROPPED_EVENTS;
    CHECK(whole >= dropped + seen); /* the count includes only events that really occurred */
    OK(oar_events_free(events));
    OK(oar_events_free(all));
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

/* ---- The log callback ---- */

static int lines, raft_lines, others, order, machine_at, log_at;
static void log_line(void *user_data, const oar_log_record *r) {
    CHECK(user_data == &lines && r->component != NULL && strchr(r->text, '\n') == NULL && log_at == 0);
    CHECK(r->level == -4 || r->level == 0 || r->level == 4 || r->level == 8);
    ADD(lines);
    if (strcmp(r->component, "raft") == 0) ADD(raft_lines);
    else ADD(others);
}
static void log_destroy(void *user_data) {
    CHECK(user_data == &lines && log_at == 0);
    log_at = ++order;
}
static void machine_destroy(void *user_data) {
    CHECK(user_data == &machine && machine_at == 0);
    machine_at = ++order;
}

static void log_callback_receives_lines_until_destroyed(void) {
    oar_server_options o;
    oar_state_machine m = machine_full;
    m.destroy = machine_destroy;
    machine_init(&machine);
    config = cluster_config(1, true);
    OAR_INIT(&o);
    o.machine = &m, o.machine_user_data = &machine;
    o.log = log_line, o.log_user_data = &lines, o.log_destroy = log_destroy;
    o.log_levels = "raft=debug,nothing";
    IS(oar_server_open(config, 1, &o, &server), OAR_ERR_CONFIG);
    IS(oar_server_open(config, 7, &o, &server), OAR_ERR_NOT_FOUND);
    CHECK(order == 0); /* a failed open calls no destructor */
    o.log_levels = "debug";
    OK(oar_server_open(config, 1, &o, &server));
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(oar_server_close(server));
    CHECK(lines > 0 && order == 0);
    OK(oar_server_free(server));
    CHECK(machine_at == 1 && log_at == 2 && order == 2); /* each destructor runs once, in this order */
    lines = raft_lines = others = order = machine_at = log_at = 0;
    o.log_levels = "off";
    OK(oar_server_open(config, 1, &o, &server));
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(oar_server_free(server));
    CHECK(lines == 0 && order == 2);
    OK(oar_config_free(config));
}

const struct test events_tests[] = {
    TEST(events, events_report_roles_and_snapshots),
    TEST(events, log_lines_arrive_as_events),
    TEST(events, dropped_events_are_counted),
    TEST(events, log_callback_receives_lines_until_destroyed),
    {NULL, NULL},
};
