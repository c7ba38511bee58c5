/* A client's shard sets. The client of a shard is a handle with its own inbox, whose Go side shares everything else
 * with the client of the set. So every function for clients works on it. */
#include "internal.h"

#include "_cgo_export.h"

struct shard_client {
    oar_client *handle;
    struct oar_client_object object;
};

struct oar_shards_object {
    oar_shards *handle;
    uintptr_t go;
    struct oar_client_object *client;
    struct oar_shards_object *next;
    uint32_t count, replicas;
    char *kind;
    _Atomic(struct shard_client *) shards[]; /* each is NULL until its first use */
};

/* Guards the lists of sets of all clients, and the creation of the clients of shards. */
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;

static size_t set_bytes(uint32_t count) { return sizeof(struct oar_shards_object) + count * sizeof(struct shard_client *); }

/* ---- Opening and freeing sets ---- */

/* Adds a set to a client, or finds the same set there. It takes ownership of found->kind. */
static oar_status keep_set(struct oar_client_object *c, uintptr_t go, const oar_shard_options *found, oar_shards **shards) {
    char *kind = (char *)(uintptr_t)found->kind;
    pthread_mutex_lock(&mutex);
    struct oar_shards_object *set = c->sets;
    while (set != NULL && set->go != go) set = set->next;
    if (set == NULL && (set = oar_alloc(set_bytes(found->count))) != NULL) {
        set->go = go, set->client = c, set->count = found->count, set->replicas = found->replicas;
        if ((set->handle = oar_handle_new(OAR_SHARDS, set)) != NULL) {
            set->kind = kind, kind = NULL;
            set->next = c->sets, c->sets = set;
        } else {
            oar_release(set, set_bytes(found->count));
            set = NULL;
        }
    }
    pthread_mutex_unlock(&mutex);
    free(kind);
    if (set == NULL) return OAR_ERR_NO_MEMORY;
    *shards = set->handle;
    return OAR_OK;
}

/* Creates a set, or looks it up if `create` is NULL. */
static oar_status open_set(oar_client *client, const char *name, oar_shard_options *create, int64_t timeout, oar_shards **shards) {
    oar_shard_options found = {0};
    uintptr_t go = 0;
    if (name == NULL) return oar_failed(OAR_ERR_ARGUMENT, "name is NULL");
    OAR_TRY(oar_check_timeout(timeout));
    OAR_TRY(oar_check_may_wait());
    struct oar_client_object *c = oar_handle_enter(client, OAR_CLIENT);
    if (c == NULL) return OAR_ERR_HANDLE;
    oar_status status = c->parent != NULL ? oar_failed(OAR_ERR_ARGUMENT, "the client of a shard cannot open a set: use the client of its set")
                                          : OAR_IN_BACKGROUND_TIMED(oargo_client_shards(c->go, (char *)(uintptr_t)name, create, timeout, &found, &go, &task));
    if (status == OAR_OK) status = keep_set(c, go, &found, shards);
    oar_handle_leave(client);
    return status;
}

oar_status oar_client_create_shards(oar_client *client, const char *name, const oar_shard_options *options, int64_t timeout,
                                    oar_shards **shards) {
    OAR_ENTER();
    oar_shard_options o;
    if (shards == NULL) return oar_failed(OAR_ERR_ARGUMENT, "shards is NULL");
    *shards = NULL;
    OAR_TRY(oar_struct_copy_in(&o, sizeof o, options, "oar_shard_options", sizeof o));
    if (o.flags != 0) return oar_failed(OAR_ERR_FLAGS, "oar_shard_options.flags is %#x, but must be 0", o.flags);
    return open_set(client, name, &o, timeout, shards);
}

oar_status oar_client_shards(oar_client *client, const char *name, int64_t timeout, oar_shards **shards) {
    OAR_ENTER();
    if (shards == NULL) return oar_failed(OAR_ERR_ARGUMENT, "shards is NULL");
    *shards = NULL;
    return open_set(client, name, NULL, timeout, shards);
}

void oar_sets_free(struct oar_client_object *c) {
    for (struct oar_shards_object *set = c->sets, *next; set != NULL; set = next) {
        next = set->next;
        (void)oar_handle_end(set->handle, OAR_SHARDS);
        for (uint32_t i = 0; i < set->count; i++) {
            struct shard_client *shard = atomic_load(&set->shards[i]);
            if (shard == NULL) continue;
            (void)oar_handle_end(shard->handle, OAR_CLIENT);
            OAR_GO(oargo_shard_client_free(shard->object.go));
            oar_release(shard, sizeof *shard);
        }
        free(set->kind);
        oar_release(set, set_bytes(set->count));
    }
}

/* ---- Routing ---- */

oar_status oar_shards_options(oar_shards *shards, oar_shard_options *options) {
    OAR_ENTER();
    oar_shard_options o = {.struct_size = sizeof o};
    OAR_TRY(oar_struct_copy_out(options, &o, sizeof o, "oar_shard_options", sizeof o));
    const struct oar_shards_object *set = oar_handle_enter(shards, OAR_SHARDS);
    if (set == NULL) return OAR_ERR_HANDLE;
    o.kind = set->kind, o.count = set->count, o.replicas = set->replicas;
    oar_handle_leave(shards);
    return oar_struct_copy_out(options, &o, sizeof o, "oar_shard_options", sizeof o);
}

static struct shard_client *new_shard_client(struct oar_shards_object *set, uint32_t number) {
    struct shard_client *shard = oar_alloc(sizeof *shard);
    if (shard == NULL) return NULL;
    shard->object.parent = set->client;
    shard->object.go = OAR_GO(oargo_shard_client(set->go, number));
    if ((shard->handle = oar_handle_new(OAR_CLIENT, &shard->object)) != NULL) return shard;
    OAR_GO(oargo_shard_client_free(shard->object.go));
    oar_release(shard, sizeof *shard);
    return NULL;
}

static oar_status client_of_shard(struct oar_shards_object *set, uint32_t number, oar_client **client) {
    if (number >= set->count) return oar_failed(OAR_ERR_ARGUMENT, "the set has no shard %u: its numbers are 0 to %u", number, set->count - 1);
    struct shard_client *shard = atomic_load(&set->shards[number]);
    if (shard == NULL) {
        pthread_mutex_lock(&mutex);
        if ((shard = atomic_load(&set->shards[number])) == NULL) atomic_store(&set->shards[number], shard = new_shard_client(set, number));
        pthread_mutex_unlock(&mutex);
    }
    if (shard == NULL) return OAR_ERR_NO_MEMORY;
    *client = shard->handle;
    return OAR_OK;
}

oar_status oar_shards_client(oar_shards *shards, uint32_t number, oar_client **client) {
    OAR_ENTER();
    if (client == NULL) return oar_failed(OAR_ERR_ARGUMENT, "client is NULL");
    *client = NULL;
    struct oar_shards_object *set = oar_handle_enter(shards, OAR_SHARDS);
    if (set == NULL) return OAR_ERR_HANDLE;
    oar_status status = client_of_shard(set, number, client);
    oar_handle_leave(shards);
    return status;
}

oar_status oar_shards_client_for(oar_shards *shards, const void *key, size_t key_len, oar_client **client) {
    OAR_ENTER();
    uint32_t number = 0;
    if (client == NULL) return oar_failed(OAR_ERR_ARGUMENT, "client is NULL");
    *client = NULL;
    struct oar_shards_object *set = oar_handle_enter(shards, OAR_SHARDS);
    if (set == NULL) return OAR_ERR_HANDLE;
    oar_status status = oar_shard_of(key, key_len, set->count, &number);
    if (status == OAR_OK) status = client_of_shard(set, number, client);
    oar_handle_leave(shards);
    return status;
}

oar_status oar_shard_of(const void *key, size_t key_len, uint32_t count, uint32_t *number) {
    OAR_ENTER();
    if (number == NULL) return oar_failed(OAR_ERR_ARGUMENT, "number is NULL");
    *number = 0;
    if (key == NULL && key_len > 0) return oar_failed(OAR_ERR_ARGUMENT, "key is NULL, but its length is %zu", key_len);
    if (key_len > INT32_MAX) return oar_failed(OAR_ERR_ARGUMENT, "the key exceeds the limit of 2 GiB");
    if (count == 0) return oar_failed(OAR_ERR_ARGUMENT, "count must not be 0");
    *number = OAR_GO(oargo_shard_of(OAR_FOR_GO(key, key_len), key_len, count));
    return OAR_OK;
}

/* ---- Administration ---- */

oar_status oar_client_list_shards_json(oar_client *client, int64_t timeout, char **json) {
    OAR_ENTER();
    if (json == NULL) return oar_failed(OAR_ERR_ARGUMENT, "json is NULL");
    *json = NULL;
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_list_shards(go, timeout, json, &task)));
}

oar_status oar_client_delete_shards(oar_client *client, const char *name, int64_t timeout) {
    OAR_ENTER();
    if (name == NULL) return oar_failed(OAR_ERR_ARGUMENT, "name is NULL");
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_delete_shards(go, (char *)(uintptr_t)name, timeout, &task)));
}

static oar_status set_draining(oar_client *client, uint64_t server_id, bool draining, int64_t timeout) {
    if (server_id == 0) return oar_failed(OAR_ERR_ARGUMENT, "server_id must not be 0");
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_set_draining(go, server_id, draining, timeout, &task)));
}

oar_status oar_client_drain(oar_client *client, uint64_t server_id, int64_t timeout) {
    OAR_ENTER();
    return set_draining(client, server_id, true, timeout);
}

oar_status oar_client_cancel_drain(oar_client *client, uint64_t server_id, int64_t timeout) {
    OAR_ENTER();
    return set_draining(client, server_id, false, timeout);
}

oar_status oar_client_balance(oar_client *client, int64_t timeout) {
    OAR_ENTER();
    return OAR_WITH_CLIENT(client, timeout, OAR_IN_BACKGROUND_TIMED(oargo_client_balance(go, timeout, &task)));
}
