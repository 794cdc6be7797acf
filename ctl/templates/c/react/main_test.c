// Tests the module natively. `instarctl module test` runs this.

#include "instar_test.h"

int main(void) {
  module_event_t event = {.key = instar_text("/{name}/a")};
  module_list_event_t events = {&event, 1};
  event.current = (module_option_key_value_t){true, {.value = instar_text("1")}};
  exports_module_react(&events, &(module_moment_t){0});
  INSTAR_CHECK(instar_test_has("/{name}-before/a", NULL));

  event.previous = event.current;
  event.current.val.value = instar_text("2");
  exports_module_react(&events, &(module_moment_t){0});
  INSTAR_CHECK(instar_test_has("/{name}-before/a", "1"));
}
