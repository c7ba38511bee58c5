/* A program for ABI 1.1. It uses the structs that have grown since, so AddressSanitizer sees any access past their ends. */
#include "oarlock.h"

#include <stdio.h>
#include <stdlib.h>

#define CHECK(condition) ((condition) ? (void)0 : (printf("line %d: %s: %s\n", __LINE__, #condition, oar_last_error()), exit(1)))
#define OK(call) CHECK((call) == OAR_OK)
#define PATIENCE (120 * OAR_SECOND)

static char applied; /* not reset for a restart, which ABI 1.1 allows */

static oar_status apply(void *unused, const oar_entry *entries, size_t count, oar_results *results) {
    (void)unused, (void)entries;
    while (count-- > 0) applied++, OK(oar_results_add(results, &applied, 1));
    return OAR_OK;
}

static oar_status query(void *unused, const void *question, size_t len, oar_buf *answer) {
    return (void)unused, oar_buf_append(answer, question, len);
}

static void pushed(oar_config *config, char expected) {
    oar_state_machine machine;
    oar_server_options options;
    oar_client_options client_options;
    oar_completion done;
    oar_server *server;
    oar_client *client;
    oar_queue *queue;
    size_t count;
    OAR_INIT(&machine), OAR_INIT(&options), OAR_INIT(&client_options);
    machine.apply = apply, machine.query = query, options.machine = &machine;
    OK(oar_server_open(config, 1, &options, &server));
    OK(oar_server_start(server));
    OK(oar_client_open(config, &client_options, &client));
    OK(oar_queue_new(&queue));
    OK(oar_client_propose_queued(client, NULL, "x", 1, queue, 7));
    OK(oar_queue_next(queue, PATIENCE, &done, sizeof done, 1, &count));
    CHECK(done.status == OAR_OK && done.tag == 7 && *(const char *)done.result == expected);
    OK(oar_queue_free(queue));
    OK(oar_client_free(client));
    OK(oar_server_free(server));
}

static void pulled(oar_config *config) {
    const uint32_t lengths[2] = {0, 0};
    oar_server_options options;
    oar_server *server;
    oar_work work;
    OAR_INIT(&options), OAR_INIT(&work);
    options.flags = OAR_SERVER_PULL, options.pull_flags = OAR_PULL_NO_SNAPSHOTS;
    OK(oar_server_open(config, 1, &options, &server));
    OK(oar_server_start(server));
    for (size_t seen = 0; seen < 2; seen += work.entry_count) {
        OK(oar_work_next(server, OAR_WORK_ALL, PATIENCE, &work));
        CHECK(work.kind == OAR_WORK_APPLY && *(const char *)work.entries[0].command == 'x');
        OK(oar_work_done(server, work.id, OAR_OK, lengths, work.entry_count * sizeof *lengths));
    }
    OK(oar_server_wait_ready(server, PATIENCE));
    OK(oar_server_free(server));
}

int main(int argc, char **argv) { /* program DIRECTORY PORT */
    oar_config *config;
    CHECK(argc == 3);
    OK(OAR_CHECK_ABI());
    OK(oar_config_generate(1, argv[1], (uint16_t)atoi(argv[2]), &config));
    OK(oar_server_format(config, 1));
    pushed(config, 1);
    pushed(config, 3);
    pulled(config);
    return oar_config_free(config);
}
