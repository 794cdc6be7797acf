//! Tests of the instrumentation and the reset.
