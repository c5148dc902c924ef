//! `cargo xtask ebpf`: builds the kernel object from source and stores it in the repository, with a hash of its
//! sources. A machine without a suitable compiler uses the stored object.

mod toolchain;

use std::path::{Path, PathBuf};
use std::{fmt, fs};

use anyhow::{Context, Result, bail};
use object::build::elf::{Builder, SectionData};
use object::elf::SHT_STRTAB;

use crate::shell;
use toolchain::Toolchain;

#[derive(clap::Args, Default)]
pub struct Args {
    /// Only check whether the stored object was built from these sources
    #[arg(long)]
    check: bool,
    /// Build it, installing a compiler if allowed, and only report whether it equals the stored one
    #[arg(long)]
    fresh: bool,
}

const TARGET: &str = "bpfel-unknown-none";

/// Environment variable with the path of another object to embed instead of the stored one (the build script of dynomite-fastpath).
pub const OTHER_OBJECT: &str = "DYNOMITE_KERNEL_OBJECT";

/// Result of building the object for a test.
pub enum Fresh {
    /// Identical to the stored object.
    Same,
    /// Different, because another compiler built it, or the same one in another directory: symbol names contain a hash of the
    /// crate's path. Tests must use this one.
    Other(PathBuf),
    /// No suitable compiler is available; the text gives the reason.
    NoCompiler(String),
}

impl fmt::Display for Fresh {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Fresh::Same => write!(f, "identical to the stored object"),
            Fresh::Other(place) => write!(f, "differs from the stored object: {}", place.display()),
            Fresh::NoCompiler(why) => write!(f, "NOT BUILT, tests use the stored object: {why}"),
        }
    }
}

pub fn run(args: Args) -> Result<()> {
    if args.check {
        return check();
    }
    if args.fresh {
        println!("{}", fresh()?);
        return Ok(());
    }
    let object = build(&Toolchain::find()?)?;
    fs::create_dir_all(kept().parent().context("a place for it")?)?;
    fs::write(kept(), &object)?;
    fs::write(kept_hash(), format!("{}\n", hash_of_sources()?))?;
    println!("{}: {} bytes", kept().display(), object.len());
    Ok(())
}

/// Builds the object from source, installing a compiler if allowed, without changing the stored one.
pub fn fresh() -> Result<Fresh> {
    let toolchain = match Toolchain::provide() {
        Ok(toolchain) => toolchain,
        Err(error) => return Ok(Fresh::NoCompiler(error.to_string())),
    };
    let object = build(&toolchain)?;
    if fs::read(kept())? == object {
        return Ok(Fresh::Same);
    }
    let place = shell::target().join("ebpf/fresh.o");
    fs::write(&place, object)?;
    Ok(Fresh::Other(fs::canonicalize(place)?))
}

fn build(toolchain: &Toolchain) -> Result<Vec<u8>> {
    println!("toolchain: {}", toolchain.version);
    let linker = toolchain.linker()?;
    let built = shell::target().join("ebpf").join(TARGET).join("release/dynomite-ebpf");
    let mut command = toolchain.cargo_build();
    command.args(["--release", "--target", TARGET, "--target-dir"]).arg(shell::target().join("ebpf"));
    command.current_dir(shell::root().join("dynomite-ebpf"));
    command.env("CARGO_ENCODED_RUSTFLAGS", flags(&linker, &toolchain.sysroot)?.join("\x1f"));
    shell::run(&mut command)?;
    strip(&fs::read(&built).with_context(|| built.display().to_string())?)
}

fn check() -> Result<()> {
    let kept = fs::read_to_string(kept_hash()).with_context(|| kept_hash().display().to_string())?;
    if kept.trim() != hash_of_sources()? {
        bail!(
            "the stored kernel object was built from other sources: run `cargo xtask ebpf` and commit what it writes"
        );
    }
    println!("the stored kernel object was built from these sources");
    Ok(())
}

fn kept() -> PathBuf {
    shell::root().join("dynomite-ebpf/prebuilt/dynomite-ebpf.o")
}

fn kept_hash() -> PathBuf {
    shell::root().join("dynomite-ebpf/prebuilt/sources.hash")
}

/// Flags for the linker and for type information. They also remove paths of this machine from the object.
fn flags(linker: &Path, sysroot: &Path) -> Result<Vec<String>> {
    let registry = std::env::var_os("CARGO_HOME").map(PathBuf::from);
    let registry = registry.or_else(|| Some(std::env::home_dir()?.join(".cargo"))).context("no home")?;
    Ok(vec![
        format!("-Clinker={}", linker.display()),
        "-Cdebuginfo=2".into(),
        "-Clink-arg=--btf".into(),
        "--cfg=bpf_target_arch=\"x86_64\"".into(),
        format!("--remap-path-prefix={}=.", shell::root().display()),
        format!("--remap-path-prefix={}=cargo", registry.display()),
        format!("--remap-path-prefix={}=rust", sysroot.join("lib/rustlib/src/rust").display()),
    ])
}

/// Removes debug information, which is nine tenths of the object.
fn strip(object: &[u8]) -> Result<Vec<u8>> {
    let mut builder = Builder::read(object)?;
    let is_debug = |name: &[u8]| name.starts_with(b".debug_");
    let debug: Vec<_> =
        builder.sections.iter().filter(|section| is_debug(&section.name)).map(|section| section.id()).collect();
    for section in &mut builder.sections {
        let about = section.sh_info_section;
        if debug.contains(&section.id())
            || (matches!(section.data, SectionData::Relocation(_)) && about.is_some_and(|about| debug.contains(&about)))
        {
            section.delete = true;
        }
    }
    builder.delete_orphans();
    // The linker stores the names of sections and symbols in one table; the writer needs two.
    let names = builder.sections.add();
    names.name = b".shstrtab"[..].into();
    names.sh_type = SHT_STRTAB;
    names.data = SectionData::SectionString;
    let mut stripped = Vec::new();
    builder.write(&mut stripped)?;
    Ok(stripped)
}

/// FNV-1a, 64 bits, over the names and contents of all source files of the object.
fn hash_of_sources() -> Result<String> {
    let mut files = Vec::new();
    for part in ["dynomite-common", "dynomite-ebpf"] {
        let part = shell::root().join(part);
        files
            .extend(["Cargo.toml", "Cargo.lock"].map(|name| part.join(name)).into_iter().filter(|file| file.is_file()));
        for entry in fs::read_dir(part.join("src"))? {
            files.push(entry?.path());
        }
    }
    files.sort();
    let mut hash = 0xcbf2_9ce4_8422_2325_u64;
    for file in &files {
        let name = file.strip_prefix(shell::root())?.display().to_string();
        for byte in name.into_bytes().into_iter().chain([0]).chain(fs::read(file)?) {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        }
    }
    Ok(format!("{hash:016x}"))
}

#[cfg(test)]
mod tests {
    /// The daemon embeds the stored object, so it must match the sources.
    #[test]
    fn the_kept_object_was_built_from_these_sources() {
        super::check().unwrap();
    }
}
