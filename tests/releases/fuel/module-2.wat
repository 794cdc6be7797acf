;; A module of interface version 2 around a case. `call` returns the result of `$case`, and then the
;; fuel that was left when `init` ran.
(module
  (import "instar:module/context@2.0.0" "fuel-left" (func $fuel-left (result i64)))
  ;; CASE
  (data (i32.const 100) "\80\00\00\00\04\00\00\00\84\00\00\00\01\00\00\00\01")
  (data (i32.const 128) "case1")
  (data (i32.const 204) "\28\00\00\00\10")
  (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 512))
  (func (export "describe") (result i32) (i32.const 100))
  (func (export "init") (param i32 i32) (result i32)
    (i64.store (i32.const 48) (call $fuel-left))
    (i32.const 300))
  (func (export "call") (param i32 i32 i32 i32 i64 i64 i64) (result i32)
    (i64.store (i32.const 40) (call $case))
    (i32.const 200))
  (func (export "query") (param i32 i32 i32 i32 i32 i32 i64 i64 i64) (result i32) unreachable)
  (func (export "admit") (param i32 i32 i64 i64 i64) (result i32) unreachable)
  (func (export "react") (param i32 i32 i64 i64 i64) unreachable)
  (func (export "on-timer") (param i32 i32 i32 i32 i64 i64 i64) (result i32) unreachable))
