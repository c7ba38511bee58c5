/* The descriptors that a forked child closes. Package internal/system/forks says how to use these functions. */
#ifndef OAR_FORKS_H
#define OAR_FORKS_H

#include <stdbool.h>
#include <stdint.h>

void oar_forks_postpone(bool postpone); /* false ends one postponement */
uint64_t oar_forks_close_in_child(int fd); /* returns the argument of oar_forks_forget */
void oar_forks_forget(int fd, uint64_t identity);

#endif
