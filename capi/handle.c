/* The handle table. A handle looks like a pointer, but encodes a slot number, a type and the slot's generation. The
 * generation changes when a handle is freed, so a stale handle is never mistaken for the slot's next object. */
#include "internal.h"

/* A slot's word holds the generation in its upper 32 bits, then the ENDING bit, then the number of threads that are
 * using the handle. */
#define ENDING ((uint64_t)1 << 31)
#define USER_COUNT (ENDING - 1)

enum { CHUNK_BITS = 8, CHUNK = 1 << CHUNK_BITS, CHUNKS = 1 << 14 };

struct slot {
    _Atomic uint64_t word;
    _Atomic(void *) object;
    atomic_int type; /* 0 if the slot is free */
    struct slot *next_free;
    uint32_t index;
};

/* Chunks are never moved or freed, so a slot can be read without a lock. */
static _Atomic(struct slot *) chunks[CHUNKS];
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t handle_left = PTHREAD_COND_INITIALIZER;
static struct slot *free_slots;
static uint32_t chunks_used;
static atomic_uint counts[OAR_TYPES];

static void *to_handle(const struct slot *p, uint64_t word, int type) {
    return (void *)(uintptr_t)((word >> 32) << 32 | (uint64_t)p->index << 4 | (uint64_t)type);
}

/* Returns the slot to which a handle refers, or NULL if the handle cannot be valid. The caller checks the
 * generation. */
static struct slot *find_slot(const void *handle, enum oar_type type, uint64_t *generation) {
    uint64_t h = (uint64_t)(uintptr_t)handle;
    uint32_t index = (uint32_t)h >> 4;
    if ((h & 15) != (uint64_t)type || index >> CHUNK_BITS >= CHUNKS) return NULL;
    struct slot *chunk = atomic_load_explicit(&chunks[index >> CHUNK_BITS], memory_order_acquire);
    if (chunk == NULL) return NULL;
    *generation = h >> 32;
    return &chunk[index & (CHUNK - 1)];
}

static bool add_chunk(void) {
    if (chunks_used == CHUNKS) return false;
    struct slot *chunk = calloc(CHUNK, sizeof *chunk);
    if (chunk == NULL) return false;
    for (int i = CHUNK - 1; i >= 0; i--) {
        chunk[i].index = chunks_used << CHUNK_BITS | (uint32_t)i;
        chunk[i].next_free = free_slots;
        free_slots = &chunk[i];
    }
    atomic_store_explicit(&chunks[chunks_used++], chunk, memory_order_release);
    return true;
}

void *oar_handle_new(enum oar_type type, void *object) {
    pthread_mutex_lock(&mutex);
    if (free_slots == NULL && !add_chunk()) {
        pthread_mutex_unlock(&mutex);
        oar_failed(OAR_ERR_NO_MEMORY, "out of memory allocating a handle");
        return NULL;
    }
    struct slot *p = free_slots;
    free_slots = p->next_free;
    uint64_t word = atomic_load(&p->word);
    if (word == 0) word = (uint64_t)1 << 32; /* generation 0 is skipped, so that no handle is NULL */
    atomic_store(&p->object, object);
    atomic_store(&p->word, word);
    atomic_store(&p->type, (int)type);
    void *handle = to_handle(p, word, (int)type);
    pthread_mutex_unlock(&mutex);
    atomic_fetch_add(&counts[type], 1);
    return handle;
}

static const char *const type_names[OAR_TYPES] = {
    [OAR_CONFIG] = "oar_config", [OAR_SERVER] = "oar_server", [OAR_CLIENT] = "oar_client",
    [OAR_CALL] = "oar_call",     [OAR_QUEUE] = "oar_queue",   [OAR_EVENTS] = "oar_events",
    [OAR_CLUSTER] = "oar_cluster", [OAR_FEED] = "oar_feed", [OAR_SHARDS] = "oar_shards",
};

static void *invalid_handle_error(const void *handle, enum oar_type type) {
    if (handle == NULL) {
        oar_failed(OAR_ERR_HANDLE, "the %s is NULL", type_names[type]);
    } else {
        oar_failed(OAR_ERR_HANDLE, "%p is not a valid %s, or was freed", handle, type_names[type]);
    }
    return NULL;
}

/* Adds `add` to the slot's word. Returns NULL if the handle is stale or is being freed. */
static struct slot *add_to_word(const void *handle, enum oar_type type, uint64_t add) {
    uint64_t generation;
    struct slot *p = find_slot(handle, type, &generation);
    if (p == NULL) return NULL;
    uint64_t word = atomic_load(&p->word);
    do {
        if (word >> 32 != generation || (word & ENDING) != 0 || atomic_load(&p->type) != (int)type) return NULL;
    } while (!atomic_compare_exchange_weak(&p->word, &word, word + add));
    return p;
}

void *oar_handle_enter(const void *handle, enum oar_type type) {
    struct slot *p = add_to_word(handle, type, 1);
    return p == NULL ? invalid_handle_error(handle, type) : atomic_load(&p->object);
}

static struct slot *slot_of(const void *handle) {
    uint64_t generation;
    return find_slot(handle, (enum oar_type)((uintptr_t)handle & 15), &generation);
}

void oar_handle_leave(const void *handle) {
    struct slot *p = slot_of(handle);
    uint64_t before = atomic_fetch_sub(&p->word, 1);
    if ((before & ENDING) == 0 || (before & USER_COUNT) != 1) return;
    pthread_mutex_lock(&mutex);
    pthread_cond_broadcast(&handle_left);
    pthread_mutex_unlock(&mutex);
}

void *oar_handle_end_begin(const void *handle, enum oar_type type) {
    struct slot *p = add_to_word(handle, type, ENDING);
    return p == NULL ? invalid_handle_error(handle, type) : atomic_load(&p->object);
}

void oar_handle_end_finish(const void *handle) {
    struct slot *p = slot_of(handle);
    pthread_mutex_lock(&mutex);
    while ((atomic_load(&p->word) & USER_COUNT) != 0) pthread_cond_wait(&handle_left, &mutex);
    atomic_fetch_sub(&counts[atomic_load(&p->type)], 1);
    atomic_store(&p->type, 0);
    atomic_store(&p->object, NULL);
    /* The new generation makes the compare-and-swap fail in a thread that has read the old word but not yet entered. */
    atomic_store(&p->word, ((atomic_load(&p->word) >> 32) + 1) << 32);
    p->next_free = free_slots;
    free_slots = p;
    pthread_mutex_unlock(&mutex);
}

void *oar_handle_end(const void *handle, enum oar_type type) {
    void *object = oar_handle_end_begin(handle, type);
    if (object != NULL) oar_handle_end_finish(handle);
    return object;
}

uint32_t oar_handle_count(enum oar_type type) { return atomic_load(&counts[type]); }
