// A starter module that saves the previous value of each changed key. Grant it both prefixes.

#include "instar.h"

#include <string.h>

#define PREFIX "/{name}/"
#define PREVIOUS_PREFIX "/{name}-before/"

void exports_module_describe(module_description_t *ret) {
  module_string_set(&ret->name, "{name}");
  module_string_set(&ret->version, "0.1.0");
  ret->serves = MODULE_SERVED_REACT;
}

void exports_module_react(module_list_event_t *events, module_moment_t *moment) {
  (void)moment;
  for (size_t at = 0; at < events->len; at++) {
    module_event_t *event = &events->ptr[at];
    if (!event->previous.is_some || !instar_starts_with(event->key, PREFIX)) {
      continue;
    }
    instar_bytes name = {event->key.ptr + strlen(PREFIX), event->key.len - strlen(PREFIX)};
    instar_bytes key = instar_concat(instar_text(PREVIOUS_PREFIX), name);
    instar_module_kv_refusal_t refusal;
    if (!instar_module_kv_put(&key, &event->previous.val.value, 0, &refusal)) {
      instar_log(INSTAR_MODULE_LOG_LEVEL_WARN, "cannot write under " PREVIOUS_PREFIX);
    }
  }
}
