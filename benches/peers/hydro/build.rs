//! Compiles the dataflow in Hydro's embedded mode, which needs neither Hydro Deploy nor a nested Cargo build.

use hydro_lang::compile::embedded::EmbeddedDeploy;
use hydro_lang::prelude::FlowBuilder;
use std::path::PathBuf;

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    let mut flow = FlowBuilder::new();
    let (coordinator, participants) = (flow.process::<()>(), flow.cluster::<()>());
    two_pc_flow::two_pc::build(&coordinator, &participants);
    let code = flow
        .with_process::<(), EmbeddedDeploy>(&coordinator, "coordinator")
        .with_cluster(&participants, "participant")
        .generate_embedded("two_pc_flow");
    let out = PathBuf::from(std::env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR"));
    std::fs::write(out.join("nodes.rs"), prettyplease::unparse(&code))
}
