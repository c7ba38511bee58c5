/* Creating, joining and leaving a cluster in code, and the functions that follow a server's role and health. */
#include "internal.h"

#include "_cgo_export.h"

enum { MEMBERS_MAX = 256, MEMBER_BYTES_MAX = 4096, PAIRS_MAX = 4096 };

/* ---- Opening and starting ---- */

/* Checks the settings or the tags of oar_node_options. */
static oar_status check_pairs(const char *const *pairs, size_t count, const char *what) {
    if (count > PAIRS_MAX || (pairs == NULL && count > 0))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_node_options.%s_count is %zu: either that exceeds the maximum of %d, or %ss is NULL",
                          what, count, PAIRS_MAX, what);
    for (size_t i = 0; i < count; i++)
        if (pairs[i] == NULL || strchr(pairs[i], '=') == NULL)
            return oar_failed(OAR_ERR_ARGUMENT, "oar_node_options.%ss[%zu] must have the form key=value", what, i);
    return OAR_OK;
}

static oar_status check_node_options(const oar_node_options *n) {
    if (n->flags & ~(OAR_NODE_INSECURE | OAR_NODE_DEFAULT_GROUP_ONLY | OAR_NODE_NO_BOOTSTRAP))
        return oar_failed(OAR_ERR_FLAGS, "oar_node_options.flags (%#x) contains an unknown flag", n->flags);
    if (n->id == 0) return oar_failed(OAR_ERR_ARGUMENT, "oar_node_options.id is required");
    if (n->data_dir == NULL || *n->data_dir == 0) return oar_failed(OAR_ERR_ARGUMENT, "oar_node_options.data_dir is required");
    OAR_TRY(check_pairs(n->settings, n->setting_count, "setting"));
    return check_pairs(n->tags, n->tag_count, "tag");
}

oar_status oar_server_open_node(const oar_node_options *node, const oar_server_options *options, oar_server **server) {
    OAR_ENTER();
    if (server == NULL) return oar_failed(OAR_ERR_ARGUMENT, "server is NULL");
    *server = NULL;
    oar_node_options n;
    oar_server_options o;
    struct oar_server_object *s;
    OAR_TRY(oar_struct_copy_in(&n, sizeof n, node, "oar_node_options", OAR_SIZE_BEFORE(oar_node_options, name)));
    OAR_TRY(check_node_options(&n));
    n.settings = OAR_FOR_GO(n.settings, n.setting_count);
    /* NULL keeps the stored tags, so an empty array, which removes them, needs a pointer that Go accepts. */
    static const char *const no_tags[1] = {NULL};
    if (n.tags != NULL && n.tag_count == 0) n.tags = no_tags;
    OAR_TRY(oar_server_copy_options(&o, options));
    oar_status status = oar_server_object_new(&o, &s);
    if (status == OAR_OK) status = OAR_GO(oargo_server_open_node(&n, s, &o, &s->go));
    return oar_server_finish_open(status, s, server);
}

/* Copies the caller's array of members. The struct_size of the first element is the array's stride. */
static oar_status copy_members(oar_member *to, const oar_member *members, size_t count) {
    if (count > MEMBERS_MAX || (members == NULL && count > 0))
        return oar_failed(OAR_ERR_ARGUMENT, "member_count is %zu: either that exceeds the maximum of %d, or members is NULL", count, MEMBERS_MAX);
    for (size_t i = 0; i < count; i++) {
        const void *at = (const unsigned char *)members + i * members->struct_size;
        OAR_TRY(oar_struct_copy_in(&to[i], sizeof *to, at, "oar_member", sizeof *to));
        if (to[i].struct_size != members->struct_size)
            return oar_failed(OAR_ERR_STRUCT_SIZE, "members[%zu].struct_size must equal members[0].struct_size", i);
        if (to[i].id == 0 || to[i].address == NULL) return oar_failed(OAR_ERR_ARGUMENT, "members[%zu] needs an id and an address", i);
    }
    return OAR_OK;
}

oar_status oar_parse_members(const char *list, size_t member_size, oar_member **members, size_t *member_count) {
    if (members != NULL) *members = NULL;
    if (member_count != NULL) *member_count = 0;
    OAR_ENTER();
    if (list == NULL || members == NULL || member_count == NULL) return oar_failed(OAR_ERR_ARGUMENT, "list, members or member_count is NULL");
    const size_t size_min = offsetof(oar_member, address) + sizeof(const char *); /* stays the same if the struct grows */
    if (member_size < size_min || member_size > MEMBER_BYTES_MAX || member_size % _Alignof(oar_member) != 0)
        return oar_failed(OAR_ERR_STRUCT_SIZE, "member_size is %zu, but must be sizeof(oar_member)", member_size);
    return OAR_GO(oargo_parse_members((char *)(uintptr_t)list, member_size, members, member_count));
}

oar_status oar_server_run(oar_server *server, const oar_member *members, size_t member_count, uint32_t flags) {
    OAR_ENTER();
    oar_member copies[MEMBERS_MAX];
    if (flags & ~OAR_JOIN_REPLACE_DISK) return oar_failed(OAR_ERR_FLAGS, "flags (%#x) contains an unknown flag", flags);
    if (member_count == 0) return oar_failed(OAR_ERR_ARGUMENT, "members is empty: list all servers, including this one");
    OAR_TRY(copy_members(copies, members, member_count));
    return OAR_WITH_STANDALONE(server, OAR_IN_BACKGROUND(oargo_server_run(go, copies, member_count, flags, &task)));
}

oar_status oar_server_create(oar_server *server, const oar_member *members, size_t member_count) {
    OAR_ENTER();
    oar_member copies[MEMBERS_MAX];
    OAR_TRY(copy_members(copies, members, member_count));
    return OAR_WITH_STANDALONE(server, OAR_IN_BACKGROUND(oargo_server_create(go, copies, member_count, &task)));
}

oar_status oar_server_create_from_backup(oar_server *server, const char *path) {
    OAR_ENTER();
    if (path == NULL) return oar_failed(OAR_ERR_ARGUMENT, "path is NULL");
    return OAR_WITH_STANDALONE(server, OAR_IN_BACKGROUND(oargo_server_create_from_backup(go, (char *)(uintptr_t)path, &task)));
}

/* ---- Joining and leaving ---- */

oar_status oar_server_join(oar_server *server, const char *servers, uint32_t flags, int64_t timeout) {
    OAR_ENTER();
    if (flags & ~OAR_JOIN_REPLACE_DISK) return oar_failed(OAR_ERR_FLAGS, "flags (%#x) contains an unknown flag", flags);
    if (servers == NULL || *servers == 0) return oar_failed(OAR_ERR_ARGUMENT, "servers must contain the address of at least one member");
    OAR_TRY(oar_check_timeout(timeout));
    return OAR_WITH_STANDALONE(server, OAR_IN_BACKGROUND_TIMED(oargo_server_join(go, (char *)(uintptr_t)servers, flags, timeout, &task)));
}

oar_status oar_server_leave(oar_server *server, int64_t timeout) {
    OAR_ENTER();
    OAR_TRY(oar_check_timeout(timeout));
    return OAR_WITH_STANDALONE(server, OAR_IN_BACKGROUND_TIMED(oargo_server_leave(go, timeout, &task)));
}

/* ---- The server's client ---- */

oar_status oar_server_client(oar_server *server, const oar_client_options *options, oar_client **client) {
    OAR_ENTER();
    if (client == NULL) return oar_failed(OAR_ERR_ARGUMENT, "client is NULL");
    *client = NULL;
    oar_client_options o;
    uintptr_t go;
    OAR_TRY(oar_client_copy_options(&o, options));
    if (o.servers != NULL) return oar_failed(OAR_ERR_ARGUMENT, "oar_client_options.servers must be NULL for the client of a server");
    if (o.cluster != NULL) return oar_failed(OAR_ERR_ARGUMENT, "oar_client_options.cluster must be NULL for the client of a server");
    OAR_TRY(oar_server_enter(server, &go));
    struct oar_client_object *c = oar_alloc(sizeof *c);
    if (c != NULL) c->waiting_bytes_max = o.waiting_bytes_max;
    oar_status status = c == NULL ? OAR_ERR_NO_MEMORY : OAR_GO(oargo_server_client(go, &o, c, &c->go));
    oar_handle_leave(server);
    return oar_client_finish_open(status, c, client);
}

/* ---- Problems and leadership ---- */

oar_status oar_server_problems(oar_server *server, char **text) {
    OAR_ENTER();
    if (text == NULL) return oar_failed(OAR_ERR_ARGUMENT, "text is NULL");
    *text = NULL;
    return OAR_WITH_SERVER(server, OAR_GO(oargo_server_problems(go, text)));
}

oar_status oar_server_wait_leading(oar_server *server, int64_t timeout, uint64_t *term) {
    OAR_ENTER();
    if (term == NULL) return oar_failed(OAR_ERR_ARGUMENT, "term is NULL");
    *term = 0;
    OAR_TRY(oar_check_timeout(timeout));
    return OAR_WITH_SERVER(server, OAR_IN_BACKGROUND_TIMED(oargo_server_wait_leading(go, timeout, term, &task)));
}

oar_status oar_server_wait_deposed(oar_server *server, uint64_t term, int64_t timeout) {
    OAR_ENTER();
    if (term == 0) return oar_failed(OAR_ERR_ARGUMENT, "term is 0: pass the term from oar_server_wait_leading");
    OAR_TRY(oar_check_timeout(timeout));
    return OAR_WITH_SERVER(server, OAR_IN_BACKGROUND_TIMED(oargo_server_wait_deposed(go, term, timeout, &task)));
}

oar_status oar_client_bootstrap(oar_client *client, int64_t timeout) {
    OAR_ENTER();
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_bootstrap(go, timeout, &task)));
}
