/* The library's key-value store (kv.c). */
#ifndef OAR_KV_H
#define OAR_KV_H

#include "internal.h"

/* Checks the callbacks of a state machine that has OAR_MACHINE_KV. */
oar_status oar_kv_check_machine(const oar_state_machine *m);
/* Like oar_machine_new, but refuses OAR_MACHINE_KV. */
oar_status oar_machine_new_without_kv(const oar_state_machine *vtable, void *user_data, struct oar_machine **machine);

/* The access of one callback to the store. It lives on the stack of the callback's thread. */
struct oar_kv_access {
    uintptr_t go;
    bool writes;
    bool refused_put; /* a key or a value was too large */
    struct oar_thread *thread;
    int depth;                   /* the thread's number of nested callbacks */
    struct oar_kv_access *outer; /* the thread's access before this one */
    struct oar_kv_copy *copies;  /* what the callback or its running visitor has received, newest first */
    oar_status failed;           /* this and the next describe the first failure */
    char *text;
};

/* oar_kv_begin returns false if memory runs out. oar_kv_end returns `status`, unless a call of the store has failed. */
bool oar_kv_begin(struct oar_kv_access *a, uintptr_t go, bool writes);
oar_status oar_kv_end(struct oar_kv_access *a, struct oar_machine *m, oar_status status);

/* Calls a callback with access to the store, if the machine has one. Use it after oar_callback_enter. */
#define OAR_WITH_KV(m, writes, call)                                                                                   \
    ({                                                                                                                 \
        struct oar_kv_access access_;                                                                                  \
        (m)->kv == 0 ? (call) : oar_kv_begin(&access_, (m)->kv, writes) ? oar_kv_end(&access_, m, (call)) : OAR_ERR_NO_MEMORY; \
    })

/* Returns a copy that the access owns. On failure, sets the last error and returns NULL. */
const void *oar_kv_keep(struct oar_kv_access *a, const char *bytes, size_t len);

struct oar_kv_scan_state {
    struct oar_kv_access *access;
    oar_kv_visitor visit;
    void *user_data;
    oar_status status;        /* of the last visit */
    uint64_t failures_before; /* the number of the thread's failures before that visit */
};

/* Passes one key to the visitor, and returns whether the scan continues. */
bool oar_kv_visit(struct oar_kv_scan_state *scan, const char *key, size_t key_len, const char *value, size_t value_len);

#endif
