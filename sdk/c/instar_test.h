// An in-memory host for the native tests of a module in C.
//
// A file that ends in `_test.c` and includes this header is linked with the module, and calls its
// exports directly. The imports then work on the data below. Writes take effect at once, even if
// the call is rejected. Grants and limits are not checked, and keys have no revisions.
#ifndef INSTAR_TEST_H
#define INSTAR_TEST_H

#include "instar.h"

// Ends the test with a message unless the condition holds.
#define INSTAR_CHECK(condition) instar_test_check((condition), #condition, __FILE__, __LINE__)
void instar_test_check(bool holds, const char *condition, const char *file, int line);

// The caller's user name. NULL, the default, is an anonymous caller.
extern const char *instar_test_user;
extern uint64_t instar_test_wall_time_ms;

// Puts a key without running the module.
void instar_test_put(const char *key, const char *value);
// Whether a key has this value or, if `value` is NULL, does not exist.
bool instar_test_has(const char *key, const char *value);
// The same for a private row, and for a timer and its payload.
bool instar_test_has_row(const char *key, const char *value);
bool instar_test_has_timer(const char *name, const char *payload);

#endif
