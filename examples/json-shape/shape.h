// Validates JSON values against a shape. It does not depend on the module API, so it can be tested
// natively.
//
// A shape is a JSON object that maps field names to types:
//   {"host": "string", "port": "integer", "tls": "boolean?"}
// A value matches if it is an object with exactly these fields; a type that ends in `?` makes the
// field optional. The types are `string`, `number`, `integer`, `boolean`, `array`, `object` and
// `any`.

#ifndef SHAPE_H
#define SHAPE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

typedef struct {
  const uint8_t *ptr;
  size_t len;
} text;

// An error message. It is always printable ASCII, and is truncated if too long.
typedef struct {
  size_t len;
  char text[256];
} error_message;

// Appends a NUL-terminated string.
void say(error_message *to, const char *words);
// Appends client-supplied bytes, replacing unprintable ones with `?`.
void quote(error_message *to, text bytes);

// Returns whether `shape` is a valid shape. If not, appends the reason to `why`.
bool is_shape(text shape, error_message *why);
// Returns whether `value` matches `shape`. If not, appends the reason to `why`.
bool has_shape(text value, text shape, error_message *why);

#endif
