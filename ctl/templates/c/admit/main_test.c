// Tests the module natively. `instarctl module test` runs this.

#include "instar_test.h"

static module_list_string_t warnings;

static bool is_admitted(const char *value) {
  module_put_operation_t put = {.key = instar_text("/{name}/a"), .value = instar_text(value)};
  module_operation_t operation = {.tag = MODULE_OPERATION_PUT, .val.put = put};
  module_list_operation_t operations = {&operation, 1};
  module_rejection_t rejection;
  return exports_module_admit(&operations, &(module_moment_t){0}, &warnings, &rejection);
}

int main(void) {
  INSTAR_CHECK(is_admitted("7") && warnings.len == 0);
  INSTAR_CHECK(!is_admitted("seven"));
  instar_test_user = "root";
  INSTAR_CHECK(is_admitted("seven") && warnings.len == 1);
}
