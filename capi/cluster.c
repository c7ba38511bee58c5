/* In-memory clusters for tests: starting and stopping their servers. */
#include "internal.h"

#include "_cgo_export.h"

enum { SERVERS_FIRST_MAX = 9, SERVERS_MAX = 16 };

struct server_slot {
    _Atomic(oar_server *) handle; /* the handle from the latest start, or NULL if there was none */
    bool running;                    /* the server has been started and not stopped */
    char *address;                /* the address returned by oar_cluster_add or oar_cluster_replace, or NULL */
};

struct oar_cluster_object {
    uintptr_t go;
    pthread_mutex_t mutex; /* held while a server is started or stopped */
    bool freeing;          /* oar_cluster_free has begun, so no server may start */
    bool pull;
    uint32_t pull_flags;
    atomic_uint servers; /* the number of slots in use */
    oar_state_machine vtable; /* validated; Go keeps the declaration */
    oar_machine_factory machine_new;
    void *user_data;
    struct server_slot slots[SERVERS_MAX];
};

oar_status oar_call_factory(oar_machine_factory factory, void *user_data, uint64_t number, void **machine_user_data) {
    *machine_user_data = NULL;
    char *message;
    oar_status status = OAR_CALL_HOST(&message, "machine_new", factory(user_data, number, machine_user_data));
    if (status != OAR_OK)
        status = oar_failed_because(OAR_ERR_STATE_MACHINE, OAR_ERR_STATE_MACHINE, message != NULL ? message : "machine_new failed");
    free(message);
    return status;
}

/* ---- Creating a cluster ---- */

static oar_status check_options(oar_cluster_options *o) {
    if (o->flags & ~OAR_CLUSTER_PULL || o->pull_flags & ~OAR_PULL_ALL)
        return oar_failed(OAR_ERR_FLAGS, "oar_cluster_options: unknown bit in flags (%#x) or pull_flags (%#x)", o->flags, o->pull_flags);
    if (o->servers == 0) o->servers = 3;
    if (o->servers > SERVERS_FIRST_MAX)
        return oar_failed(OAR_ERR_ARGUMENT, "cannot create a cluster of %u servers: the number must be from 1 to %d", o->servers, SERVERS_FIRST_MAX);
    OAR_TRY(oar_check_pull_flags(o->pull_flags));
    bool pull = (o->flags & OAR_CLUSTER_PULL) != 0;
    if (pull && (o->machine != NULL || o->machine_new != NULL))
        return oar_failed(OAR_ERR_ARGUMENT, "machine and machine_new must be NULL with OAR_CLUSTER_PULL");
    if (!pull && o->pull_flags != 0) return oar_failed(OAR_ERR_FLAGS, "pull_flags requires OAR_CLUSTER_PULL");
    if (!pull && (o->machine == NULL || o->machine_new == NULL))
        return oar_failed(OAR_ERR_ARGUMENT, "oar_cluster_options.%s is required unless OAR_CLUSTER_PULL is set", o->machine == NULL ? "machine" : "machine_new");
    if (!pull && o->pull_declaration != NULL)
        return oar_failed(OAR_ERR_ARGUMENT, "pull_declaration requires OAR_CLUSTER_PULL; use oar_state_machine.declaration");
    OAR_TRY(oar_check_former_names(o->former_names, o->former_name_count));
    return oar_check_declaration(o->pull_declaration);
}

/* Copies and validates the options. In push mode, it also copies and validates the callbacks. */
static oar_status copy_options(oar_cluster_options *o, oar_state_machine *vtable, const oar_cluster_options *options) {
    OAR_TRY(oar_struct_copy_in(o, sizeof *o, options, "oar_cluster_options", OAR_SIZE_BEFORE(oar_cluster_options, pull_declaration)));
    o->former_names = OAR_FOR_GO(o->former_names, o->former_name_count);
    OAR_TRY(check_options(o));
    OAR_INIT(vtable);
    if (o->machine == NULL) return OAR_OK;
    struct oar_machine *m;
    OAR_TRY(oar_machine_new(o->machine, NULL, &m));
    *vtable = m->vtable;
    oar_machine_free(m);
    return OAR_OK;
}

static void free_cluster(struct oar_cluster_object *c) {
    for (size_t i = 0; i < SERVERS_MAX; i++) free(c->slots[i].address);
    (void)pthread_mutex_destroy(&c->mutex);
    oar_release(c, sizeof *c);
}

/* Selects the state machine of the servers that start from now on. */
static void set_machine(struct oar_cluster_object *c, const oar_cluster_options *o, const oar_state_machine *vtable) {
    OAR_GO(oargo_cluster_declare(c->go, (oar_cluster_options *)(uintptr_t)o,
                                 (oar_declaration *)(uintptr_t)(c->pull ? o->pull_declaration : vtable->declaration)));
    c->vtable = *vtable;
    c->vtable.declaration = NULL;
    c->pull_flags = o->pull_flags;
    c->machine_new = o->machine_new;
    c->user_data = o->machine_new_user_data;
}

static oar_status init_cluster(struct oar_cluster_object *c, const oar_cluster_options *o) {
    (void)pthread_mutex_init(&c->mutex, NULL);
    c->pull = (o->flags & OAR_CLUSTER_PULL) != 0;
    c->servers = o->servers;
    if (o->config == NULL) return OAR_GO(oargo_cluster_new(0, o->servers, &c->go));
    return OAR_WITH_CONFIG(o->config, OAR_GO(oargo_cluster_new(go, o->servers, &c->go)));
}

oar_status oar_cluster_new(const oar_cluster_options *options, oar_cluster **cluster) {
    OAR_ENTER();
    if (cluster == NULL) return oar_failed(OAR_ERR_ARGUMENT, "cluster is NULL");
    *cluster = NULL;
    oar_cluster_options o;
    oar_state_machine vtable;
    OAR_TRY(copy_options(&o, &vtable, options));
    OAR_TRY(oar_check_may_wait());
    struct oar_cluster_object *c = oar_alloc(sizeof *c);
    if (c == NULL) return OAR_ERR_NO_MEMORY;
    oar_status status = init_cluster(c, &o);
    if (status == OAR_OK) set_machine(c, &o, &vtable);
    if (status == OAR_OK && (*cluster = oar_handle_new(OAR_CLUSTER, c)) == NULL) {
        OAR_GO(oargo_cluster_free(c->go));
        status = OAR_ERR_NO_MEMORY;
    }
    if (status != OAR_OK) free_cluster(c);
    return status;
}

/* ---- Starting and stopping. The caller holds the mutex. ---- */

static void destroy_machine(struct oar_machine *m) {
    oar_callback_enter(); /* the mutex is held, so destroy must not call a cluster function */
    oar_machine_destroy(m);
    free(oar_callback_leave());
}

static void free_server(struct server_slot *p) {
    oar_server *handle = atomic_exchange(&p->handle, NULL);
    struct oar_server_object *s = handle == NULL ? NULL : oar_handle_end(handle, OAR_SERVER);
    if (s == NULL) return;
    OAR_GO(oargo_server_free(s->go));
    oar_server_object_free(s);
}

/* Creates the state machine or the work queue for a server that is about to start. */
static oar_status init_server(struct oar_cluster_object *c, uint64_t id, struct oar_server_object *s) {
    void *user_data;
    s->in_cluster = true;
    if (c->pull) return (s->work = oar_work_queue_new()) == NULL ? OAR_ERR_NO_MEMORY : OAR_OK;
    if ((s->machine = oar_alloc(sizeof *s->machine)) == NULL) return OAR_ERR_NO_MEMORY;
    s->machine->vtable = c->vtable;
    oar_status status = oar_call_factory(c->machine_new, c->user_data, id, &user_data);
    if (status != OAR_OK) s->machine->vtable.destroy = NULL; /* the factory created nothing to destroy */
    s->machine->user_data = user_data;
    return status;
}

static oar_status start_server(struct oar_cluster_object *c, uint64_t id) {
    struct server_slot *p = &c->slots[id - 1];
    if (c->freeing) return oar_failed(OAR_ERR_CLOSED, "the cluster is being freed");
    if (p->running) return oar_failed(OAR_ERR_ORDER, "server %llu is already running; call oar_cluster_stop first", (unsigned long long)id);
    free_server(p);
    struct oar_server_object *s = oar_alloc(sizeof *s);
    if (s == NULL) return OAR_ERR_NO_MEMORY;
    oar_status status = init_server(c, id, s);
    if (status == OAR_OK) status = OAR_GO(oargo_cluster_open(c->go, id, s, c->pull_flags, &s->go));
    oar_server *handle = NULL;
    if (status == OAR_OK && (handle = oar_handle_new(OAR_SERVER, s)) == NULL) status = OAR_ERR_NO_MEMORY;
    if (status == OAR_OK && (status = OAR_IN_BACKGROUND(oargo_server_start(s->go, &task))) == OAR_OK) {
        p->running = true;
        atomic_store(&p->handle, handle);
        return OAR_OK;
    }
    if (handle != NULL) (void)oar_handle_end(handle, OAR_SERVER);
    destroy_machine(s->machine);
    if (s->go != 0) OAR_GO(oargo_server_free(s->go));
    oar_server_object_free(s);
    return status;
}

static oar_status stop_server(struct oar_cluster_object *c, uint64_t id, bool power_cut) {
    struct server_slot *p = &c->slots[id - 1];
    if (!p->running) return OAR_OK;
    struct oar_server_object *s = oar_handle_enter(atomic_load(&p->handle), OAR_SERVER);
    if (s == NULL) return OAR_ERR_HANDLE;
    bool ended = false;
    oar_status status = OAR_IN_BACKGROUND(oargo_cluster_close(c->go, id, s, power_cut, &ended, &task));
    if (ended) {
        p->running = false;
        destroy_machine(s->machine);
    }
    oar_handle_leave(atomic_load(&p->handle));
    return status;
}

/* ---- Public functions for single servers ---- */

static oar_status check_server_id(const struct oar_cluster_object *c, uint64_t server_id, uint64_t least) {
    if (server_id >= least && server_id <= c->servers) return OAR_OK;
    return oar_failed(OAR_ERR_NOT_FOUND, "the cluster has no server %llu; valid ids are 1 to %u", (unsigned long long)server_id,
                      c->servers);
}

/* Enters the handle, validates server_id, and locks the cluster's mutex. A server_id of 0 means all servers. */
static oar_status lock_cluster(oar_cluster *cluster, uint64_t server_id, struct oar_cluster_object **out) {
    OAR_TRY(oar_check_may_wait());
    struct oar_cluster_object *c = oar_handle_enter(cluster, OAR_CLUSTER);
    if (c == NULL) return OAR_ERR_HANDLE;
    oar_status status = check_server_id(c, server_id, 0);
    if (status != OAR_OK) {
        oar_handle_leave(cluster);
        return status;
    }
    pthread_mutex_lock(&c->mutex);
    *out = c;
    return OAR_OK;
}

static void unlock_cluster(oar_cluster *cluster, struct oar_cluster_object *c) {
    pthread_mutex_unlock(&c->mutex);
    oar_handle_leave(cluster);
}

oar_status oar_cluster_set_machine(oar_cluster *cluster, const oar_cluster_options *options) {
    OAR_ENTER();
    oar_cluster_options o;
    oar_state_machine vtable;
    struct oar_cluster_object *c;
    OAR_TRY(copy_options(&o, &vtable, options));
    OAR_TRY(lock_cluster(cluster, 0, &c));
    bool same_mode = c->pull == ((o.flags & OAR_CLUSTER_PULL) != 0);
    if (same_mode) set_machine(c, &o, &vtable);
    unlock_cluster(cluster, c);
    return same_mode ? OAR_OK : oar_failed(OAR_ERR_FLAGS, "oar_cluster_options.flags must be the same as for oar_cluster_new");
}

oar_status oar_cluster_start(oar_cluster *cluster, uint64_t server_id) {
    OAR_ENTER();
    struct oar_cluster_object *c;
    OAR_TRY(lock_cluster(cluster, server_id, &c));
    oar_status status = OAR_OK;
    if (server_id != 0) {
        status = start_server(c, server_id);
    } else {
        for (uint64_t id = 1; id <= c->servers && status == OAR_OK; id++)
            if (!c->slots[id - 1].running) status = start_server(c, id);
    }
    unlock_cluster(cluster, c);
    return status;
}

/* Adds a server or replaces a server's disk, and fills in *change. The caller holds the mutex. */
static oar_status add_or_replace(struct oar_cluster_object *c, uint64_t replace, oar_change *change) {
    char *address = NULL;
    if (c->freeing) return oar_failed(OAR_ERR_CLOSED, "the cluster is being freed");
    if (replace != 0 && c->slots[replace - 1].running)
        return oar_failed(OAR_ERR_ORDER, "server %llu is still running; call oar_cluster_stop first", (unsigned long long)replace);
    OAR_TRY(OAR_GO(oargo_cluster_add(c->go, replace, change, &address)));
    struct server_slot *p = &c->slots[change->id - 1];
    if (p->address == NULL) {
        p->address = address;
    } else {
        /* The address has not changed, and the application may still be using the first copy. */
        free(address);
    }
    change->address = p->address;
    if (replace == 0) atomic_store(&c->servers, (unsigned)change->id);
    return OAR_OK;
}

static oar_status lock_and_add(oar_cluster *cluster, uint64_t replace, oar_change *change) {
    struct oar_cluster_object *c;
    oar_change now;
    OAR_INIT(&now);
    OAR_TRY(oar_struct_copy_out(change, &now, sizeof now, "oar_change", sizeof now));
    OAR_TRY(lock_cluster(cluster, replace, &c));
    oar_status status = add_or_replace(c, replace, &now);
    if (status == OAR_OK) (void)oar_struct_copy_out(change, &now, sizeof now, "oar_change", sizeof now);
    unlock_cluster(cluster, c);
    return status;
}

oar_status oar_cluster_add(oar_cluster *cluster, oar_change *change) {
    OAR_ENTER();
    return lock_and_add(cluster, 0, change);
}

oar_status oar_cluster_replace(oar_cluster *cluster, uint64_t server_id, oar_change *change) {
    OAR_ENTER();
    if (server_id == 0) return oar_failed(OAR_ERR_NOT_FOUND, "there is no server 0");
    return lock_and_add(cluster, server_id, change);
}

/* Stops one server, or all if server_id is 0. It continues after a failure, and returns the last failure. */
static oar_status stop_servers(struct oar_cluster_object *c, uint64_t server_id, bool power_cut) {
    uint64_t first = server_id == 0 ? 1 : server_id, last = server_id == 0 ? c->servers : server_id;
    oar_status failed = OAR_OK;
    for (uint64_t id = first; id <= last; id++) {
        oar_status status = stop_server(c, id, power_cut);
        if (status != OAR_OK) failed = status;
    }
    return failed;
}

static oar_status lock_and_stop(oar_cluster *cluster, uint64_t server_id, bool power_cut) {
    struct oar_cluster_object *c;
    OAR_TRY(lock_cluster(cluster, server_id, &c));
    oar_status status = stop_servers(c, server_id, power_cut);
    unlock_cluster(cluster, c);
    return status;
}

oar_status oar_cluster_stop(oar_cluster *cluster, uint64_t server_id) {
    OAR_ENTER();
    return lock_and_stop(cluster, server_id, false);
}

oar_status oar_cluster_crash(oar_cluster *cluster, uint64_t server_id) {
    OAR_ENTER();
    return lock_and_stop(cluster, server_id, true);
}

/* This function does not lock the mutex, because a server whose shutdown hangs may hold it for a long time. */
oar_status oar_cluster_server(oar_cluster *cluster, uint64_t server_id, oar_server **server) {
    OAR_ENTER();
    if (server == NULL) return oar_failed(OAR_ERR_ARGUMENT, "server is NULL");
    *server = NULL;
    OAR_TRY(oar_check_may_wait());
    struct oar_cluster_object *c = oar_handle_enter(cluster, OAR_CLUSTER);
    if (c == NULL) return OAR_ERR_HANDLE;
    oar_status status = check_server_id(c, server_id, 1);
    if (status == OAR_OK && (*server = atomic_load(&c->slots[server_id - 1].handle)) == NULL)
        status = oar_failed(OAR_ERR_ORDER, "server %llu was not started; call oar_cluster_start first", (unsigned long long)server_id);
    oar_handle_leave(cluster);
    return status;
}

static oar_status enter_cluster(oar_cluster *cluster, uintptr_t *go) {
    struct oar_cluster_object *c = oar_handle_enter(cluster, OAR_CLUSTER);
    if (c == NULL) return OAR_ERR_HANDLE;
    *go = c->go;
    return OAR_OK;
}

#define WITH_CLUSTER(cluster, call) OAR_WITH_HANDLE(cluster, enter_cluster(cluster, &go), call)

/* ---- Waiting ---- */

oar_status oar_cluster_leader(oar_cluster *cluster, int64_t timeout, uint64_t *server_id) {
    OAR_ENTER();
    if (server_id == NULL) return oar_failed(OAR_ERR_ARGUMENT, "server_id is NULL");
    *server_id = 0;
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    return WITH_CLUSTER(cluster, OAR_IN_BACKGROUND_TIMED(oargo_cluster_leader(go, timeout, server_id, &task)));
}

oar_status oar_cluster_settle(oar_cluster *cluster, int64_t timeout) {
    OAR_ENTER();
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    return WITH_CLUSTER(cluster, OAR_IN_BACKGROUND_TIMED(oargo_cluster_settle(go, timeout, &task)));
}

/* ---- Clients and the network ---- */

oar_status oar_cluster_client(oar_cluster *cluster, const oar_client_options *options, oar_client **client) {
    OAR_ENTER();
    if (client == NULL) return oar_failed(OAR_ERR_ARGUMENT, "client is NULL");
    *client = NULL;
    oar_client_options o;
    OAR_TRY(oar_client_copy_options(&o, options));
    if (o.servers != NULL) return oar_failed(OAR_ERR_ARGUMENT, "oar_client_options.servers must be NULL for a client of an oar_cluster");
    if (o.cluster != NULL) return oar_failed(OAR_ERR_ARGUMENT, "oar_client_options.cluster must be NULL for a client of an oar_cluster");
    OAR_TRY(oar_check_may_wait());
    struct oar_cluster_object *c = oar_handle_enter(cluster, OAR_CLUSTER);
    if (c == NULL) return OAR_ERR_HANDLE;
    struct oar_client_object *new_client = oar_alloc(sizeof *new_client);
    if (new_client != NULL) new_client->waiting_bytes_max = o.waiting_bytes_max;
    oar_status status = new_client == NULL ? OAR_ERR_NO_MEMORY : OAR_GO(oargo_cluster_client(c->go, &o, new_client, &new_client->go));
    oar_handle_leave(cluster);
    return oar_client_finish_open(status, new_client, client);
}

oar_status oar_cluster_split(oar_cluster *cluster, const uint64_t *server_ids, size_t count) {
    OAR_ENTER();
    if (server_ids == NULL && count > 0) return oar_failed(OAR_ERR_ARGUMENT, "server_ids is NULL, but count is %zu", count);
    return WITH_CLUSTER(cluster, OAR_GO(oargo_cluster_split(go, OAR_FOR_GO(server_ids, count), count)));
}

oar_status oar_cluster_cut(oar_cluster *cluster, uint64_t from, uint64_t to) {
    OAR_ENTER();
    if (from == to) return oar_failed(OAR_ERR_ARGUMENT, "cannot cut the network from server %llu to itself", (unsigned long long)from);
    return WITH_CLUSTER(cluster, OAR_GO(oargo_cluster_cut(go, from, to)));
}

oar_status oar_cluster_heal(oar_cluster *cluster) {
    OAR_ENTER();
    return WITH_CLUSTER(cluster, OAR_GO(oargo_cluster_heal(go)));
}

/* ---- Freeing a cluster ---- */

oar_status oar_cluster_free(oar_cluster *cluster) {
    OAR_ENTER();
    if (cluster == NULL) return OAR_OK;
    struct oar_cluster_object *c;
    OAR_TRY(lock_cluster(cluster, 0, &c));
    oar_status status = stop_servers(c, 0, false);
    if (status == OAR_OK) {
        c->freeing = true;
        status = OAR_IN_BACKGROUND(oargo_cluster_close_all(c->go, &task));
    }
    unlock_cluster(cluster, c);
    if (status != OAR_OK) return status;
    if (oar_handle_end_begin(cluster, OAR_CLUSTER) == NULL) return OAR_ERR_HANDLE; /* another thread is freeing it */
    OAR_GO(oargo_cluster_end(c->go)); /* wakes the waiting calls */
    oar_handle_end_finish(cluster);
    for (uint32_t i = 0; i < c->servers; i++) free_server(&c->slots[i]);
    OAR_GO(oargo_cluster_free(c->go));
    free_cluster(c);
    return OAR_OK;
}
