/* A state machine for the tests of waiting queries, feeds and moving in. It runs in push mode and in pull mode. */
#ifndef BOARD_H
#define BOARD_H

#include "harness.h"

enum { KEYS = 8, ANY_KEY = KEYS };

/* A counter for each key. The first byte of a command selects the counter to increment, and is also its topic. */
struct board {
    uint32_t counters[KEYS];
    size_t padding;     /* the number of bytes that a snapshot has after the counters */
    bool forgets;       /* commands mark no topics */
    int runs[KEYS + 1]; /* how often a query has run, by key */
};

/* A query that waits until a counter has reached a value, and answers with the counter. With ANY_KEY it waits for the
 * sum of all counters, and names no topic. */
struct goal {
    uint32_t key, value;
};

extern const oar_state_machine board_callbacks;
/* An oar_machine_factory. Use it with a `destroy` of free. */
oar_status board_new(void *user_data, uint64_t number, void **board);

/* Starts a one-server cluster and waits until it is ready. A process can have one such server in pull mode. */
oar_server *start_board(oar_config *config, struct board *b, bool pull);
void free_board(oar_server *server);

uint64_t increment(oar_client *client, unsigned key); /* returns the command's index */
uint32_t take_counter(void *answer, size_t len);      /* frees the answer */
int waiters_of(oar_server *server);

#endif
