/* Four ticket counters, each in its own group. The log is in SQLite, and the servers connect through Unix sockets. */
#include <oarlock.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>

extern const oar_database sqlite_log;
extern const oar_network unix_sockets;

enum { GROUPS = 4 };
static const uint64_t members[] = {1, 2, 3};

static void check(oar_status status) {
    if (status == OAR_OK) return;
    fprintf(stderr, "%s: %s\n", oar_status_name(status), oar_last_error());
    exit(1);
}

static oar_status apply(void *last, const oar_entry *entry, size_t one, oar_results *results) {
    (void)entry, (void)one;
    ++*(long *)last;
    return oar_results_add(results, last, sizeof(long));
}

static oar_status query(void *last, const void *question, size_t question_len, oar_buf *answer) {
    (void)question, (void)question_len;
    return oar_buf_append(answer, last, sizeof(long));
}

static volatile sig_atomic_t stopping;

static void request_stop(int number) { stopping = number; }

static void serve(oar_config *config, uint64_t id) {
    static long last[GROUPS + 1];
    const oar_state_machine machine = {.struct_size = sizeof machine, .apply = apply, .query = query};
    oar_server_options first = {.struct_size = sizeof first, .machine = &machine, .machine_user_data = &last[1]};
    oar_group_options more = {.struct_size = sizeof more, .machine = &machine, .members = members, .member_count = 3};
    oar_server *server;
    first.application = "tickets";
    check(oar_server_open(config, id, &first, &server));
    check(oar_server_start(server));
    for (uint64_t group = 2; group <= GROUPS; group++) {
        more.machine_user_data = &last[group];
        check(oar_server_open_group(server, group, &more));
    }
    signal(SIGTERM, request_stop);
    while (!stopping) {
        oar_status status = oar_server_wait_stopped(server, OAR_SECOND / 10);
        if (status != OAR_ERR_TIMEOUT) check(status);
    }
    check(oar_server_free(server));
}

static void take(oar_config *config, uint64_t group, long count) {
    oar_client_options options = {.struct_size = sizeof options, .group = group};
    oar_client *client;
    void *ticket;
    size_t len;
    check(oar_client_open(config, &options, &client));
    while (count-- > 0) {
        check(oar_client_propose(client, NULL, NULL, 0, 60 * OAR_SECOND, &ticket, &len));
        printf("%ld\n", *(long *)ticket), fflush(stdout);
        oar_free(ticket);
    }
    check(oar_client_free(client));
}

static oar_config *load(void) {
    oar_config *config;
    check(oar_config_load_file("cluster.toml", &config));
    check(oar_config_use_database(config, &sqlite_log, NULL));
    check(oar_config_use_network(config, &unix_sockets, NULL));
    return config;
}

int main(int argc, char **argv) {
    oar_config *config = NULL;
    check(OAR_CHECK_ABI());
    if (argc == 2 && strcmp(argv[1], "check") == 0) {
        check(oar_database_check(&sqlite_log, NULL, NULL));
        check(oar_network_check(&unix_sockets, NULL));
    } else if (argc == 2 && strcmp(argv[1], "init") == 0) {
        check(oar_config_generate(3, "data", 7101, &config));
        check(oar_config_write_file(config, "cluster.toml"));
        check(oar_config_use_database(config, &sqlite_log, NULL));
        for (int i = 0; i < 3; i++) check(oar_server_format(config, members[i]));
    } else if (argc == 3 && strcmp(argv[1], "serve") == 0) {
        serve(config = load(), strtoull(argv[2], NULL, 10));
    } else if (argc == 4 && strcmp(argv[1], "take") == 0) {
        take(config = load(), strtoull(argv[2], NULL, 10), atol(argv[3]));
    } else {
        return fputs("usage: tickets check | init | serve ID | take GROUP COUNT\n", stderr), 2;
    }
    check(oar_config_free(config));
}
