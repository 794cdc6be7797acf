;; A module of interface version 2. A call without an argument returns the name of its procedure. Every
;; query says that a transaction runs `b` in place of `a`. Every timer traps.
(module
  (memory (export "memory") 1)
  (data (i32.const 100) "\80\00\00\00\05\00\00\00\85\00\00\00\01\00\00\00\01")
  (data (i32.const 128) "smallVERSION")
  (data (i32.const 304) "\00\02\00\00\21")
  (data (i32.const 512) "{\"instar.transactions\":{\"a\":\"b\"}}")
  (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (i32.const 1024))
  (func (export "describe") (result i32) (i32.const 100))
  (func (export "init") (param i32 i32) (result i32) (i32.const 16))
  (func (export "call") (param $name i32) (param $length i32) (param i32 i32 i64 i64 i64) (result i32)
    (i32.store (i32.const 204) (local.get $name))
    (i32.store (i32.const 208) (local.get $length))
    (i32.const 200))
  (func (export "query") (param i32 i32 i32 i32 i32 i32 i64 i64 i64) (result i32) (i32.const 300))
  (func (export "admit") (param i32 i32 i64 i64 i64) (result i32) unreachable)
  (func (export "react") (param i32 i32 i64 i64 i64) unreachable)
  (func (export "on-timer") (param i32 i32 i32 i32 i64 i64 i64) (result i32) unreachable))
