//! Takes programs and maps out of the loaded object, and explains why that fails.

use std::io;
use std::os::fd::BorrowedFd;

use aya::Ebpf;
use aya::maps::MapError;
use aya::programs::ProgramError;
use rustix::fd::AsFd as _;

use super::sys::Mapping;

/// Why something could not be loaded.
#[derive(Debug)]
pub enum LoadError {
    /// The kernel has no type information, or a required field is missing in it.
    NoTypes(String),
    /// This process lacks the permission.
    Denied(String),
    /// A map could not be created, or the object could not be read.
    Object(String),
    /// The verifier (or the kernel's configuration) rejected a program. `words` are its last messages.
    Refused { program: &'static str, words: String },
    /// The program was loaded but could not be attached.
    NotAttached { program: &'static str, error: String },
    /// Memory could not be shared with the kernel.
    NotMapped(io::Error),
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LoadError::NoTypes(what) => write!(f, "no type information of the running kernel: {what}"),
            LoadError::Denied(what) => write!(f, "the kernel does not allow it: {what}"),
            LoadError::Object(error) => write!(f, "could not create the maps: {error}"),
            LoadError::Refused { program, words } => write!(f, "the kernel refused program {program}: {words}"),
            LoadError::NotAttached { program, error } => write!(f, "could not attach program {program}: {error}"),
            LoadError::NotMapped(error) => write!(f, "could not map memory: {error}"),
        }
    }
}

pub(super) fn take<T: TryFrom<aya::maps::Map>>(object: &mut Ebpf, name: &str) -> Result<T, LoadError>
where
    T::Error: std::fmt::Display,
{
    let map = object.take_map(name).ok_or_else(|| LoadError::Object(format!("no map {name} in the object")))?;
    map.try_into().map_err(|error| LoadError::Object(format!("{name}: {error}")))
}

pub(super) fn shared<T>(object: &mut Ebpf, name: &str, len: usize) -> Result<Mapping<T>, LoadError> {
    // The mapping keeps the map alive, so the descriptor can be closed.
    let Some(aya::maps::Map::Array(data)) = object.take_map(name) else {
        return Err(LoadError::Object(format!("no array {name} in the object")));
    };
    let fd: BorrowedFd<'_> = data.fd().as_fd();
    Mapping::new(fd, len).map_err(LoadError::NotMapped)
}

pub(super) fn get<'a, T>(object: &'a mut Ebpf, name: &'static str) -> Result<&'a mut T, LoadError>
where
    &'a mut T: TryFrom<&'a mut aya::programs::Program>,
{
    let program = object.program_mut(name).and_then(|program| program.try_into().ok());
    program.ok_or_else(|| LoadError::Object(format!("no program {name} in the object")))
}

pub(super) fn walked(object: &Ebpf, name: &str) -> u32 {
    let info = object.program(name).and_then(|program| program.info().ok());
    info.and_then(|info| info.verified_instruction_count()).unwrap_or(0)
}

pub(super) fn not_read(error: &aya::EbpfError) -> LoadError {
    match error {
        aya::EbpfError::MapError(MapError::CreateError { io_error, .. }) if is_denied(io_error) => {
            LoadError::Denied(chain(error))
        }
        error => LoadError::Object(chain(error)),
    }
}

/// The last lines of the verifier's log give the reason.
pub(super) fn refused(program: &'static str, error: &ProgramError) -> LoadError {
    let words = match error {
        ProgramError::LoadError { io_error, .. } if is_denied(io_error) => return LoadError::Denied(chain(error)),
        ProgramError::LoadError { io_error, verifier_log } => {
            let log = verifier_log.to_string();
            let lines: Vec<&str> = log.lines().filter(|line| !line.trim().is_empty()).collect();
            let last = lines.len().saturating_sub(12);
            format!("{io_error}\n{}", lines[last..].join("\n"))
        }
        other => chain(other),
    };
    LoadError::Refused { program, words }
}

pub(super) fn not_attached(program: &'static str, error: &dyn std::error::Error) -> LoadError {
    LoadError::NotAttached { program, error: chain(error) }
}

/// The verifier also returns "permission denied", but with another error code.
fn is_denied(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EPERM)
}

/// An error and its causes in one line.
fn chain(error: &dyn std::error::Error) -> String {
    let mut words = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        words = format!("{words}: {cause}");
        source = cause.source();
    }
    words
}
