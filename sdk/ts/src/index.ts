// The SDK for Instar modules in TypeScript. It covers the world in wit/module/2/module.wit.

export { type Actor, context } from "./context.ts";
export { bytes, concat, type Data, keyAfter, parseJson, prefixEnd, text } from "./data.ts";
export { Code, type Reason, Refusal, Rejection } from "./errors.ts";
export { type KeyValue, kv, type RangeOptions } from "./kv.ts";
export { lease } from "./lease.ts";
export { type Level, log } from "./log.ts";
export {
  type Call,
  defineModule,
  type Event,
  type Module,
  type Moment,
  type Operation,
  type Page,
  type Query,
} from "./module.ts";
export { type Row, store } from "./store.ts";
export { type Schedule, timer } from "./timer.ts";
export { type Condition, Wait } from "./wait.ts";
