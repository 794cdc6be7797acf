// Tests the module natively. `instarctl module test` runs this.

#include "instar_test.h"

static bool add(const char *by) {
  module_string_t procedure;
  module_string_set(&procedure, "add");
  instar_bytes argument = instar_text(by), result;
  module_rejection_t rejection;
  return exports_module_call(&procedure, &argument, &(module_moment_t){0}, &result, &rejection);
}

int main(void) {
  instar_bytes config = instar_text("10");
  module_string_t error;
  INSTAR_CHECK(exports_module_init(&config, &error));
  INSTAR_CHECK(add("2") && add("3"));
  INSTAR_CHECK(!add("6") && !add("six"));
  INSTAR_CHECK(instar_test_has("/{name}/count", "5"));
}
