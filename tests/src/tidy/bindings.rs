//! Generates the checked-in Rust guest bindings from the WIT interfaces in `wit/`.
//!
//! Users' projects build these two libraries. With the generator as a dependency, the first build of
//! each project would compile it, which takes far longer than the guest itself.

use std::path::Path;

use wit_bindgen_core::wit_parser::Resolve;
use wit_bindgen_core::{Files, WorldGenerator};
use wit_bindgen_rust::Opts;

/// A generated bindings file.
pub struct Bindings {
    /// The file's path, relative to the workspace root.
    pub path: &'static str,
    /// The directory of the WIT interface, relative to the workspace root.
    pub wit_path: &'static str,
    world: &'static str,
    /// The parent module of `bindings` and of the `runtime` module that they call.
    owner: &'static str,
}

pub const FILES: [Bindings; 2] = [
    Bindings {
        path: "guest-kv/src/component/bindings.rs",
        wit_path: "wit/3",
        world: "machine",
        owner: "guest_kv::component",
    },
    Bindings {
        path: "sdk/src/component/bindings.rs",
        wit_path: "wit/module/2",
        world: "module",
        owner: "instar_sdk::component",
    },
];

impl Bindings {
    /// The expected content of the file.
    pub fn generated(&self, root: &Path) -> String {
        let mut resolve = Resolve::default();
        let (package, _) = resolve.push_path(root.join(self.wit_path)).expect("valid WIT");
        let world = resolve.select_world(&[package], Some(self.world)).expect("the world");
        let options = Opts {
            format: true,
            pub_export_macro: true,
            runtime_path: Some(format!("{}::runtime", self.owner)),
            default_bindings_module: Some(format!("{}::bindings", self.owner)),
            ..Opts::default()
        };
        let mut files = Files::default();
        options.build().generate(&mut resolve, world, &mut files).expect("bindings");
        let (_, text) = files.iter().next().expect("a file");
        String::from_utf8(text.to_vec()).expect("text")
    }
}
