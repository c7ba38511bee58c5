/* Sessions: a command with a sequence number is executed once, however often it is proposed. */
#include "harness.h"

static struct machine machine;

static oar_status propose_in_session(oar_server *server, uint64_t session, uint64_t sequence, uint64_t floor, char *result) {
    oar_propose_options o;
    void *got;
    size_t len;
    OAR_INIT(&o);
    o.session = session, o.sequence = sequence, o.floor = floor;
    oar_status status = oar_propose(server, &o, "+1", 2, WAIT_MAX, &got, &len);
    if (status == OAR_OK) memcpy(result, got, len), result[len] = '\0';
    oar_free(got);
    return status;
}

static void retried_command_is_executed_once(void) {
    uint64_t session = 0, another = 0;
    char result[64];
    machine_init(&machine);
    oar_server *server = start_single(&machine_plain, &machine);
    OK(oar_session_open(server, 0, WAIT_MAX, &session));
    OK(oar_session_open(server, 0, WAIT_MAX, &another));
    CHECK(session != 0 && another != 0 && session != another);
    EVENTUALLY(info_of(server).sessions == 2);
    for (int i = 0; i < 3; i++) {
        OK(propose_in_session(server, session, 1, 0, result));
        CHECK(strcmp(result, "1") == 0);
    }
    OK(propose_in_session(server, session, 2, 1, result));
    CHECK(strcmp(result, "2") == 0);
    OK(propose_in_session(server, another, 1, 0, result)); /* each session has its own sequence numbers */
    CHECK(strcmp(result, "3") == 0);
    OK(propose_in_session(server, session, 9, 5, result)); /* gaps are allowed; the floor rises to 5 */
    FAILS_WITH(propose_in_session(server, session, 2, 0, result), OAR_ERR_SEQUENCE, "");
    CHECK(last_class_bits() == 0);
    IS(propose_in_session(server, session, 1u << 30, 0, result), OAR_ERR_SEQUENCE); /* too far above the floor */
    CHECK(sum_of(server) == 4);
    OK(oar_session_keep(server, 0, session, WAIT_MAX));
    OK(oar_session_close(server, 0, session, WAIT_MAX));
    OK(oar_session_close(server, 0, session, WAIT_MAX)); /* closing twice is not an error */
    IS(propose_in_session(server, session, 10, 5, result), OAR_ERR_SESSION_EXPIRED);
    IS(oar_session_keep(server, 0, session, WAIT_MAX), OAR_ERR_SESSION_EXPIRED);
    IS(propose_in_session(server, 987654321, 1, 0, result), OAR_ERR_SESSION_EXPIRED);
    IS(oar_session_open(server, 0, 0, &session), OAR_ERR_NOT_SENT);
    CHECK(session == 0 && last_cause() == OAR_ERR_TIMEOUT);
    IS(oar_session_open(server, 5, OAR_SECOND, &session), OAR_ERR_NO_GROUP);
    EVENTUALLY(info_of(server).sessions == 1);
    CHECK(sum_of(server) == 4);
    OK(oar_server_free(server));
}

static void idle_session_expires(void) {
    uint64_t session;
    char result[64];
    oar_status status;
    machine_init(&machine);
    oar_config *config = cluster_config(1, true);
    set(config, "limits.session_expiry", "1s");
    oar_server *server = start_server(config, 1, &machine_plain, &machine);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(oar_session_open(server, 0, WAIT_MAX, &session));
    OK(propose_in_session(server, session, 1, 0, result));
    EVENTUALLY(info_of(server).sessions == 0); /* the session expires in cluster time */
    status = propose_in_session(server, session, 2, 0, result);
    IS(status, OAR_ERR_SESSION_EXPIRED);
    CHECK(sum_of(server) == 1);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

/* A retry after a restart gets the first result from the log. */
static void session_survives_a_restart(void) {
    uint64_t session;
    char result[64];
    machine_init(&machine);
    oar_config *config = cluster_config(1, false);
    oar_server *server = start_server(config, 1, &machine_full, &machine);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(oar_session_open(server, 0, WAIT_MAX, &session));
    OK(propose_in_session(server, session, 1, 0, result));
    OK(oar_server_snapshot(server, 0, OAR_FOREVER));
    OK(propose_in_session(server, session, 2, 1, result));
    OK(oar_server_free(server));
    machine.sum = 0;
    server = start_server(config, 1, &machine_full, &machine);
    OK(oar_server_wait_ready(server, WAIT_MAX));
    OK(propose_in_session(server, session, 2, 1, result));
    CHECK(strcmp(result, "2") == 0);
    OK(propose_in_session(server, session, 1, 1, result)); /* this result comes from the snapshot */
    CHECK(strcmp(result, "1") == 0 && sum_of(server) == 2);
    OK(oar_server_free(server));
    OK(oar_config_free(config));
}

const struct test sessions_tests[] = {
    TEST(sessions, retried_command_is_executed_once),
    TEST(sessions, idle_session_expires),
    TEST(sessions, session_survives_a_restart),
    {NULL, NULL},
};
