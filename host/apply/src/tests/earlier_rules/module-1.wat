;; The core of a module of interface version 1. A call returns the revision that it is told.
;; `react` traps if its first event has a previous value.
(core module $guest
  (memory (export "memory") 1)
  (data (i32.const 100) "\80\00\00\00\05\00\00\00\85\00\00\00\01\00\00\00\05")
  (data (i32.const 128) "small1")
  (data (i32.const 204) "\28\00\00\00\08")
  (global $allocated (mut i32) (i32.const 0))
  (func (export "realloc") (param i32 i32 i32 i32) (result i32)
    (global.set $allocated (i32.add (global.get $allocated) (i32.const 1024)))
    (global.get $allocated))
  (func (export "describe") (result i32) (i32.const 100))
  (func (export "call") (param i32 i32 i32 i32 i64 i64) (param $revision i64) (result i32)
    (i64.store (i32.const 40) (local.get $revision))
    (i32.const 200))
  (func (export "admit") (param i32 i32 i64 i64 i64) (result i32) unreachable)
  (func (export "react") (param $events i32) (param i32 i64 i64 i64)
    (if (i32.load8_u offset=64 (local.get $events)) (then unreachable))))
(core instance $guest (instantiate $guest))
