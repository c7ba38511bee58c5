/* Named counters in LMDB. A command is a name: it increments that counter, and returns the new value as a uint64_t. A
 * query is a name too, and returns the value. */
#ifndef STORE_H
#define STORE_H

#include <lmdb.h>
#include <oarlock.h>

struct store {
    MDB_env *env;
    MDB_dbi counters; /* the state */
    MDB_dbi records;  /* oarlock's records */
    MDB_dbi position; /* the log index of both */
    MDB_txn *txn;     /* the write transaction, from apply or restore until commit; otherwise NULL */
};

/* Opens the database in an existing directory. Returns 0 or an error of LMDB. store_machine.destroy closes it. */
int store_open(const char *directory, struct store **store);

extern const oar_state_machine store_machine;

#endif
