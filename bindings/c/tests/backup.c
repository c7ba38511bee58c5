/* Backups of a running cluster, and new clusters that are restored from them. */
#include "harness.h"

#include <unistd.h>

static void propose_through(oar_client *client, const char *command) {
    void *got;
    size_t len;
    OK(oar_client_propose(client, NULL, command, strlen(command), WAIT_MAX, &got, &len));
    oar_free(got);
}

static void backup_restores_into_a_new_cluster(void) {
    struct machine machine;
    oar_client *client;
    char address[32];
    oar_config *config = cluster_config(1, false);
    machine_init(&machine);
    oar_server *server = start_server(config, 1, &machine_full, &machine);
    OK(oar_client_open(config, NULL, &client));
    propose_through(client, "+41");
    OK(oar_client_backup(client, "one.backup", WAIT_MAX));
    IS(oar_client_backup(client, NULL, WAIT_MAX), OAR_ERR_ARGUMENT);
    CHECK(oar_client_backup(client, "none/one.backup", WAIT_MAX) != OAR_OK);
    propose_through(client, "+1");
    OK(oar_client_free(client));
    OK(oar_server_free(server));
    IS(oar_server_restore(config, 1, "one.backup"), OAR_ERR_CONFIG); /* the cluster id must differ from the backup's */

    set(config, "cluster.id", "c1000000-0000-0000-0000-000000000001");
    IS(oar_server_restore(config, 1, "one.backup"), OAR_ERR_FORMATTED);
    set(config, "member.1.data", "restored/1");
    (void)snprintf(address, sizeof address, "127.0.0.1:%d", free_ports(1));
    set(config, "member.1.address", address);
    IS(oar_server_restore(config, 1, NULL), OAR_ERR_ARGUMENT);
    IS(oar_server_restore(config, 2, "one.backup"), OAR_ERR_NOT_FOUND);
    IS(oar_server_restore(config, 1, "two.backup"), OAR_ERR_NOT_FOUND);
    OK(oar_server_restore(config, 1, "one.backup"));
    machine_init(&machine);
    server = start_server(config, 1, &machine_full, &machine);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    CHECK(sum_of(server) == 41);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

static oar_server *open_as_application(oar_config *config, struct machine *machine, const char *name, const char *version) {
    oar_server_options options;
    oar_server *server;
    machine_init(machine);
    OAR_INIT(&options);
    options.machine = &machine_full;
    options.machine_user_data = machine;
    options.application = name;
    options.application_version = version;
    OK(oar_server_open(config, 1, &options, &server));
    return server;
}

/* Writes a backup that contains the sums 41 and 42, and returns the log index of the sum 41. */
static uint64_t write_history_backup(oar_config *config) {
    struct machine machine;
    oar_client *client;
    oar_backup_options options;
    oar_backup_info info = {0};
    uint64_t index;
    oar_server *server = open_as_application(config, &machine, "sums", "1");
    OK(oar_server_start(server));
    OK(oar_client_open(config, NULL, &client));
    propose_through(client, "+41");
    OK(oar_client_seen(client, &index));
    propose_through(client, "+1");
    /* info has no struct_size */
    CHECK(oar_client_backup_with(client, NULL, "history.backup", WAIT_MAX, &info) != OAR_OK);
    CHECK(access("history.backup", F_OK) != 0);
    OAR_INIT(&info);
    OAR_INIT(&options);
    options.flags = 16;
    IS(oar_client_backup_with(client, &options, "history.backup", WAIT_MAX, &info), OAR_ERR_FLAGS);
    options.flags = OAR_BACKUP_HISTORY | OAR_BACKUP_FULL_SPEED | OAR_BACKUP_FORCE;
    OK(oar_client_backup_with(client, &options, "history.backup", WAIT_MAX, &info));
    CHECK(info.server == 1 && info.first_index < index && index < info.last_index && info.taken > 0);
    OK(oar_client_free(client));
    OK(oar_server_free(server));
    return index;
}

static void history_backup_restores_to_an_earlier_index(void) {
    struct machine machine;
    oar_restore_options options;
    oar_backup_info info;
    char address[32];
    oar_config *config = cluster_config(1, false);
    const uint64_t index = write_history_backup(config);
    set(config, "cluster.id", "c1000000-0000-0000-0000-000000000001");
    set(config, "member.1.data", "restored/1");
    (void)snprintf(address, sizeof address, "127.0.0.1:%d", free_ports(1));
    set(config, "member.1.address", address);
    OAR_INIT(&options);
    OAR_INIT(&info);
    options.flags = 2;
    IS(oar_server_restore_with(config, 1, &options, "history.backup", NULL), OAR_ERR_FLAGS);
    options.flags = 0;
    options.until_index = index + 1000;
    IS(oar_server_restore_with(config, 1, &options, "history.backup", NULL), OAR_ERR_ARGUMENT);
    options.until_index = index;
    options.until_time = 1;
    IS(oar_server_restore_with(config, 1, &options, "history.backup", NULL), OAR_ERR_ARGUMENT);
    CHECK(strstr(oar_last_error(), "set only one") != NULL);
    options.until_time = 0;
    OK(oar_server_restore_with(config, 1, &options, "history.backup", &info));
    CHECK(info.last_index == index);

    oar_server *server = open_as_application(config, &machine, "other", "1");
    CHECK(oar_server_start(server) != OAR_OK && strstr(oar_last_error(), "\"sums\"") != NULL);
    OK(oar_server_free(server));
    server = open_as_application(config, &machine, "sums", "1");
    OK(oar_server_start(server));
    OK(oar_server_wait_ready(server, WAIT_MAX));
    CHECK(sum_of(server) == 41);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

const struct test backup_tests[] = {
    TEST(backup, backup_restores_into_a_new_cluster),
    TEST(backup, history_backup_restores_to_an_earlier_index),
    {NULL, NULL},
};
