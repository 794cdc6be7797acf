;; A module that stores everything it can observe, including its remaining fuel. Its bytes are part
;; of the digest in `pinned.rs`.
(module
  (import "instar:module/kv@2.0.0" "get" (func $get (param i32 i32 i32)))
  (import "instar:module/kv@2.0.0" "range" (func $range (param i32 i32 i32 i32 i32 i32 i32)))
  (import "instar:module/kv@2.0.0" "put" (func $put (param i32 i32 i32 i32 i64 i32)))
  (import "instar:module/kv@2.0.0" "delete-range" (func $delete (param i32 i32 i32 i32 i32 i32)))
  (import "instar:module/store@2.0.0" "scan" (func $scan (param i32 i32 i32 i32 i32 i32)))
  (import "instar:module/store@2.0.0" "put" (func $put_row (param i32 i32 i32 i32 i32)))
  (import "instar:module/lease@2.0.0" "grant" (func $grant (param i32 i32)))
  (import "instar:module/lease@2.0.0" "revoke" (func $revoke (param i64 i32)))
  (import "instar:module/timer@2.0.0" "set" (func $set (param i32 i32 i64 i64 i32 i32 i32)))
  (import "instar:module/context@2.0.0" "caller" (func $caller (param i32)))
  (import "instar:module/context@2.0.0" "wall-time-ms" (func $wall_time (result i64)))
  (import "instar:module/context@2.0.0" "random" (func $random (param i32 i32)))
  (import "instar:module/context@2.0.0" "fuel-left" (func $fuel_left (result i64)))
  (import "wasi_snapshot_preview1" "clock_time_get" (func $clock (param i32 i64 i32) (result i32)))
  (memory (export "memory") 1)
  (data (i32.const 0) "probe1")
  (data (i32.const 16) "/p/own")
  (data (i32.const 24) "/p0")
  ;; The description: name, version, and all three hooks.
  (data (i32.const 32) "\00\00\00\00\05\00\00\00\05\00\00\00\01\00\00\00\07")
  ;; An empty `ok` result is at 64, and that of `call` at 96. Results of imports are stored from
  ;; 1024, followed by the heap.
  (global $next (mut i32) (i32.const 1280))

  (func (export "cabi_realloc") (param i32 i32 i32) (param $bytes i32) (result i32)
    (global.get $next)
    (global.set $next
      (i32.and (i32.add (i32.add (global.get $next) (local.get $bytes)) (i32.const 7))
        (i32.const -8))))

  ;; Returns the number of bytes from 1024 that hold the observations, and stores them in a row.
  (func $observe (param $index i64) (param $time i64) (param $revision i64) (result i32)
    (local $bytes i32)
    (call $get (i32.const 16) (i32.const 6) (i32.const 1024))
    (call $range (i32.const 16) (i32.const 3) (i32.const 24) (i32.const 3) (i32.const 2)
      (i32.const 0) (i32.const 1088))
    (call $scan (i32.const 0) (i32.const 0) (i32.const 0) (i32.const 0) (i32.const 1)
      (i32.const 1104))
    (call $caller (i32.const 1112))
    (call $random (i32.const 20) (i32.const 1136))
    (drop (call $clock (i32.const 1) (i64.const 0) (i32.const 1144)))
    (i64.store (i32.const 1152) (call $wall_time))
    (i64.store (i32.const 1160) (local.get $index))
    (i64.store (i32.const 1168) (local.get $time))
    (i64.store (i32.const 1176) (local.get $revision))
    (i64.store (i32.const 1184) (call $fuel_left))
    (local.set $bytes (i32.sub (global.get $next) (i32.const 1024)))
    (call $put_row (i32.const 1160) (i32.const 8) (i32.const 1024) (local.get $bytes)
      (i32.const 128))
    (local.get $bytes))

  (func (export "describe") (result i32) (i32.const 32))

  (func (export "init") (param i32 i32) (result i32)
    (call $random (i32.const 8) (i32.const 1192))
    (i32.const 64))

  ;; Puts its argument with a new lease, and sets a timer. Without an argument, it never returns.
  (func (export "call") (param i32 i32) (param $at i32) (param $bytes i32) (param i64 i64 i64)
    (result i32)
    (loop $forever (br_if $forever (i32.eqz (local.get $bytes))))
    (call $grant (i32.const 60) (i32.const 1200))
    (call $put (i32.const 16) (i32.const 6) (local.get $at) (local.get $bytes)
      (i64.load (i32.const 1208)) (i32.const 128))
    (call $set (i32.const 0) (i32.const 5) (i64.const 10) (i64.const 25) (i32.const 1208)
      (i32.const 8) (i32.const 128))
    (i32.store (i32.const 100) (i32.const 1024))
    (i32.store (i32.const 104) (call $observe (local.get 4) (local.get 5) (local.get 6)))
    (i32.const 96))

  (func (export "query") (param i32 i32 i32 i32 i32 i32 i64 i64 i64) (result i32) (i32.const 64))

  (func (export "admit") (param i32 i32 i64 i64 i64) (result i32)
    (drop (call $observe (local.get 2) (local.get 3) (local.get 4)))
    (i32.const 64))

  (func (export "react") (param i32 i32 i64 i64 i64)
    (drop (call $observe (local.get 2) (local.get 3) (local.get 4))))

  ;; Deletes the first key, and revokes the lease in its payload.
  (func (export "on-timer") (param i32 i32) (param $payload i32) (param i32 i64 i64 i64)
    (result i32)
    (call $delete (i32.const 16) (i32.const 3) (i32.const 24) (i32.const 3) (i32.const 1)
      (i32.const 1216))
    (call $revoke (i64.load (local.get $payload)) (i32.const 1224))
    (drop (call $observe (local.get 4) (local.get 5) (local.get 6)))
    (i32.const 64)))
