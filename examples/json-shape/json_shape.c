// A module in C: values in a directory must match the shape (schema) stored in its `.shape` key.
//
// The operator grants the module a prefix, and any client can put a shape at `<directory>/.shape`.
// From then on, a put to any other key in or below that directory is rejected unless its value
// matches the nearest shape. The module implements only `admit`.

#include "instar.h"
#include "shape.h"

#include <stdlib.h>
#include <string.h>

static const char SHAPE_KEY[] = ".shape";

void exports_module_describe(module_description_t *ret) {
  module_string_dup(&ret->name, "json-shape");
  module_string_dup(&ret->version, "0.2.0");
  ret->serves = MODULE_SERVED_ADMIT;
}

static text text_of(module_list_u8_t list) { return (text){list.ptr, list.len}; }

// Returns the length of a key's directory including the slash, or 0 if it has none.
static size_t directory(const uint8_t *key, size_t length) {
  while (length > 0 && key[length - 1] != '/') {
    length--;
  }
  return length;
}

static bool is_setting(text key) {
  size_t begin = directory(key.ptr, key.len), length = strlen(SHAPE_KEY);
  return begin > 0 && key.len - begin == length && memcmp(key.ptr + begin, SHAPE_KEY, length) == 0;
}

// Finds the shape of the nearest enclosing directory that has one.
static bool nearest_shape(text key, text *shape) {
  uint8_t *name = malloc(key.len + strlen(SHAPE_KEY));
  if (name == NULL) {
    abort();
  }
  memcpy(name, key.ptr, key.len);
  for (size_t length = directory(key.ptr, key.len); length > 0;
       length = directory(key.ptr, length - 1)) {
    memcpy(name + length, SHAPE_KEY, strlen(SHAPE_KEY));
    module_list_u8_t asked = {name, length + strlen(SHAPE_KEY)};
    instar_module_kv_option_key_value_t found;
    instar_module_kv_refusal_t refusal;
    if (!instar_module_kv_get(&asked, &found, &refusal)) {
      // The directory is outside the granted prefix.
      return false;
    }
    if (found.is_some) {
      *shape = text_of(found.val.value);
      return true;
    }
    memcpy(name, key.ptr, key.len);
  }
  return false;
}

static bool is_admitted(const module_put_operation_t *put, error_message *why) {
  text key = text_of(put->key), value = text_of(put->value), shape;
  quote(why, key);
  say(why, ": ");
  if (is_setting(key)) {
    return is_shape(value, why);
  }
  return !nearest_shape(key, &shape) || has_shape(value, shape, why);
}

bool exports_module_admit(module_list_operation_t *operations, module_moment_t *moment,
                          module_list_string_t *warnings, module_rejection_t *err) {
  (void)moment;
  *warnings = (module_list_string_t){0};
  for (size_t at = 0; at < operations->len; at++) {
    const module_operation_t *operation = &operations->ptr[at];
    error_message why = {.len = 0};
    if (operation->tag == MODULE_OPERATION_PUT && !is_admitted(&operation->val.put, &why)) {
      err->code = INSTAR_INVALID_ARGUMENT;
      module_string_dup_n(&err->message, why.text, why.len);
      return false;
    }
  }
  return true;
}
