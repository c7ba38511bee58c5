/* Go's runtime does not read environ, but the array that follows argv. A host that changes its process title first copies
 * the environment, and then overwrites the strings of that array. If it loads the library afterwards, Go would see no
 * variable. */
#include <stdbool.h>
#include <string.h>
#include <unistd.h>

#ifdef __GLIBC__ /* Other C libraries pass no arguments to a constructor. */

static bool is_overwritten(char *const *variables) {
    for (; *variables != NULL; variables++) {
        if (strchr(*variables, '=') == NULL) {
            return true;
        }
    }
    return false;
}

/* Points the abandoned array at the copies. Its length must not change, because Go expects the auxiliary vector after it.
 * The priority makes this run before Go's runtime starts. */
__attribute__((constructor(101))) static void restore_environment(int argc, char **argv) {
    static char none[] = "";
    if (argv == NULL || environ == NULL) {
        return;
    }
    char **original = argv + argc + 1;
    if (original == environ || !is_overwritten(original)) {
        return;
    }
    for (char **copy = environ; *original != NULL; original++) {
        *original = *copy != NULL ? *copy++ : none;
    }
}

#endif
