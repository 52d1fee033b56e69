//! Generates the code of `raft-proto` without `protoc`.
//!
//! The published `protobuf-build` runs `protoc`, and panics if the variable `PROTOC` names any version after 3.x.
//! This crate has the few methods that the build script of `raft-proto` calls. It drives the same code
//! generator from a parser written in Rust. Errors are panics, which fail the build.

use std::path::{Path, PathBuf};
use std::{env, fs};

use protobuf_codegen_pure::Codegen;

/// The inputs of the code generator.
#[derive(Default)]
pub struct Builder(Codegen);

impl Builder {
    /// Creates a builder without inputs.
    pub fn new() -> Builder {
        Builder::default()
    }

    /// Adds Raft's schema, which is the only file in `directory`.
    pub fn search_dir_for_protos(&mut self, directory: &str) -> &mut Builder {
        self.0.input(Path::new(directory).join("eraftpb.proto"));
        self
    }

    /// Adds directories in which imports are looked up.
    pub fn includes(&mut self, directories: &[String]) -> &mut Builder {
        self.0.includes(directories);
        self
    }

    /// Has no effect, because the parser has Google's schemas built in.
    pub fn include_google_protos(&mut self) -> &mut Builder {
        self
    }

    /// Writes the code to `OUT_DIR/protos`.
    pub fn generate(&mut self) {
        let directory = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR")).join("protos");
        fs::create_dir_all(&directory).expect("OUT_DIR is writable");
        self.0.out_dir(&directory).run().expect("Raft's schema compiles");
        fs::write(directory.join("mod.rs"), "pub mod eraftpb;\n").expect("OUT_DIR is writable");
    }
}
