//! The macro that turns a crate with its own rules into a state machine component.

/// Exports a type that implements [`Rules`](crate::custom::Rules) as the component's state
/// machine. The crate must depend on `guest-kv` without the `component` feature, which exports the
/// built-in one.
#[macro_export]
macro_rules! export_machine {
    ($rules:ty) => {
        #[cfg(target_arch = "wasm32")]
        const _: () = {
            // The attribute is harmless here: a custom section is never loaded into memory.
            #[unsafe(link_section = "instar-library")]
            #[used]
            static LIBRARY: [u8; $crate::LIBRARY_VERSION.len()] =
                *$crate::LIBRARY_VERSION.as_bytes().first_chunk().unwrap();
            type Exported = $crate::component::custom::Custom<$rules>;
            $crate::component::bindings::export!(
                Exported with_types_in $crate::component::bindings
            );
        };
        // Native builds export nothing, and must not report the type as unused.
        const _: &str = <$rules as $crate::custom::Rules>::VERSION;
    };
}
