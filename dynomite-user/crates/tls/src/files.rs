//! Certificates and keys in PEM files, and values made from them that follow the files.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fmt, fs};

use dynomite_base::{lock, text_file};
use rustls::RootCertStore;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};

use super::{Expiry, Watched, validity};

/// The CA bundle of an operating system has about 200 KB.
const PEM_BYTES_MAX: usize = 16 << 20;

/// The paths of PEM files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// Our certificate, and behind it those that lead to a certificate of the other end's `ca`.
    pub certificate: Option<PathBuf>,
    pub key: Option<PathBuf>,
    /// The certificates by which that of the other end must be signed.
    pub ca: Option<PathBuf>,
}

/// Our certificate with its key. `Debug` shows neither.
pub struct Identity {
    pub chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl Identity {
    pub fn key(&self) -> PrivateKeyDer<'static> {
        self.key.clone_key()
    }
}

/// The content of `Files`.
pub struct LoadedFiles {
    /// `None`: no certificate is configured.
    pub identity: Option<Identity>,
    pub roots: Option<Arc<RootCertStore>>,
    /// The certificates of `ca`.
    pub authorities: Vec<CertificateDer<'static>>,
}

impl Files {
    /// Returns true if no file is configured.
    pub fn are_absent(&self) -> bool {
        *self == Files::default()
    }

    pub fn are_complete(&self) -> bool {
        self.certificate.is_some() && self.key.is_some() && self.ca.is_some()
    }

    /// Reads all files. Errors name the file and never contain any of it.
    pub fn load(&self) -> Result<LoadedFiles, String> {
        if !cfg!(feature = "tls") {
            return Err("this program was built without the feature tls".to_owned());
        }
        let identity = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => {
                Some(Identity { chain: certificates(certificate)?, key: private_key(key)? })
            }
            (None, None) => None,
            (Some(_), None) => return Err("there is a certificate, but no key".to_owned()),
            (None, Some(_)) => return Err("there is a key, but no certificate".to_owned()),
        };
        let authorities = self.ca.as_deref().map(certificates).transpose()?.unwrap_or_default();
        let roots = self.ca.as_deref().map(|path| roots(path, &authorities).map(Arc::new)).transpose()?;
        Ok(LoadedFiles { identity, roots, authorities })
    }

    /// Returns what changes when a file is replaced or written.
    fn stamps(&self) -> [Option<TlsFileStamp>; 3] {
        [&self.certificate, &self.key, &self.ca].map(|path| {
            let found = fs::metadata(path.as_ref()?).ok()?;
            Some((found.ino(), found.size(), found.mtime(), found.mtime_nsec()))
        })
    }
}

/// Inode, size, and time of the last change.
type TlsFileStamp = (u64, u64, i64, i64);

/// Returns the text of a PEM file, without empty lines and trailing blanks. A block must begin at the start of a line,
/// because the parser would silently skip it otherwise.
pub fn pem_text(path: &Path) -> Result<String, String> {
    let text = text_file::read(path, PEM_BYTES_MAX).map_err(|why| format!("{} {why}", path.display()))?;
    if let Some(index) = text.lines().position(|line| line.rfind("-----BEGIN ").is_some_and(|at| at > 0)) {
        let (path, number) = (path.display(), index + 1);
        return Err(format!("{path} has text or blanks before -----BEGIN in line {number}: begin a new line there"));
    }
    Ok(text.lines().map(str::trim_end).filter(|line| !line.is_empty()).flat_map(|line| [line, "\n"]).collect())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let text = pem_text(path)?;
    let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let certificates = read.map_err(|_| not_pem(path))?;
    // The parser skips a block whose first line is damaged, or has another label.
    let marks = text.lines().filter(|line| line.contains("BEGIN ") || line.contains("END "));
    if marks.filter(|line| line.contains("CERTIFICATE") && !line.contains("REQUEST") && !line.starts_with('#')).count()
        > 2 * certificates.len()
    {
        return Err(format!(
            "{} has a certificate whose first line is not -----BEGIN CERTIFICATE-----",
            path.display()
        ));
    }
    if certificates.is_empty() {
        return Err(format!("{} has no certificate in PEM format", path.display()));
    }
    Ok(certificates)
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::from_pem_slice(pem_text(path)?.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound => format!("{} has no private key in PEM format without a password", path.display()),
        _ => not_pem(path),
    })
}

fn roots(path: &Path, authorities: &[CertificateDer<'static>]) -> Result<RootCertStore, String> {
    let mut roots = RootCertStore::empty();
    for (at, certificate) in authorities.iter().enumerate() {
        let damaged = |error| format!("certificate {} of {} is damaged: {error}", at + 1, path.display());
        roots.add(certificate.clone()).map_err(damaged)?;
    }
    Ok(roots)
}

/// The errors of the PEM reader contain lines of the file, which may be those of a key.
fn not_pem(path: &Path) -> String {
    format!("{} is not a valid PEM file", path.display())
}

/// The settings of new connections, with the certificate that they show.
pub trait PresentedConfig {
    fn chain(&self) -> &[CertificateDer<'static>];

    /// Returns the CA that has signed the certificate, if the other end is expected to have the same `ca`.
    fn issuer(&self) -> Option<&CertificateDer<'static>> {
        None
    }

    /// Returns why others will refuse the certificate.
    fn refusal(&self) -> Option<String> {
        validity::fault(self.chain(), UnixTime::now())
    }
}

/// Settings of a TLS library.
pub struct TlsConfig<T> {
    pub config: Arc<T>,
    pub chain: Vec<CertificateDer<'static>>,
}

impl<T> PresentedConfig for TlsConfig<T> {
    fn chain(&self) -> &[CertificateDer<'static>] {
        &self.chain
    }
}

type BuildFromFiles<T> = dyn Fn(&Files) -> Result<T, String> + Send + Sync;

/// A value made from files. It is replaced when they change, and stays as it is while they are invalid, or have a
/// certificate that others refuse.
pub struct Reloadable<T> {
    files: Files,
    make: Box<BuildFromFiles<T>>,
    current: Mutex<Arc<T>>,
    state: Mutex<ReloadState>,
}

struct ReloadState {
    /// The files from which the current value was made.
    stamps: [Option<TlsFileStamp>; 3],
    /// Why the newer files cannot be used, and whether this was reported.
    fault: Option<(String, bool)>,
}

/// The result of a look at the files.
#[derive(Debug, PartialEq, Eq)]
pub enum FileChange {
    None,
    /// New connections use the new files.
    Loaded,
    /// The files have changed and cannot be used. Reported once for each reason.
    Invalid(String),
}

impl<T: PresentedConfig> Reloadable<T> {
    pub fn new(
        files: Files,
        make: impl Fn(&Files) -> Result<T, String> + Send + Sync + 'static,
    ) -> Result<Reloadable<T>, String> {
        // Before reading, so that a change while they are read is noticed.
        let stamps = files.stamps();
        let current = Mutex::new(Arc::new(make(&files)?));
        Ok(Reloadable { files, make: Box::new(make), current, state: Mutex::new(ReloadState { stamps, fault: None }) })
    }

    pub fn get(&self) -> Arc<T> {
        lock(&self.current).clone()
    }
}

impl<T: PresentedConfig + Send + Sync> Watched for Reloadable<T> {
    fn refusal(&self) -> Option<String> {
        self.get().refusal()
    }

    fn reminder(&self) -> Option<String> {
        let (current, now) = (self.get(), UnixTime::now());
        validity::reminder(current.chain(), now).or_else(|| validity::reminder_of_authority(current.issuer()?, now))
    }

    fn unusable_change(&self) -> Option<String> {
        lock(&self.state).fault.clone().filter(|(_, is_reported)| *is_reported).map(|(why, _)| why)
    }

    fn expiry(&self) -> Expiry {
        let current = self.get();
        let certificate = current.chain().iter().filter_map(validity::end).min();
        Expiry { certificate, authority: current.issuer().and_then(validity::end) }
    }

    fn refresh(&self) -> FileChange {
        let mut state = lock(&self.state);
        let stamps = self.files.stamps();
        if stamps == state.stamps {
            // Earlier problems with the files are solved.
            state.fault = None;
            return FileChange::None;
        }
        let usable = |made: T| match made.refusal() {
            // The present one is better, unless it is refused, too.
            Some(doubt) if self.get().refusal().is_none() => Err(doubt),
            _ => Ok(made),
        };
        match (self.make)(&self.files).and_then(usable) {
            Ok(made) => {
                *lock(&self.current) = Arc::new(made);
                *state = ReloadState { stamps, fault: None };
                FileChange::Loaded
            }
            // Certificate and key are replaced one after the other, so a fault is reported when it is seen twice.
            Err(fault) => match &mut state.fault {
                Some((known, is_reported)) if *known == fault => match std::mem::replace(is_reported, true) {
                    true => FileChange::None,
                    false => FileChange::Invalid(fault),
                },
                known => {
                    *known = Some((fault, false));
                    FileChange::None
                }
            },
        }
    }
}

impl<T> fmt::Debug for Reloadable<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.files.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Authority, Issued};

    fn write(files: &Files, issued: &Issued) {
        fs::write(files.certificate.as_ref().expect("set"), &issued.certificate).expect("written");
        fs::write(files.key.as_ref().expect("set"), &issued.key).expect("written");
    }

    fn files(directory: &Path) -> Files {
        let path = |name: &str| Some(directory.join(name));
        Files { certificate: path("node.crt"), key: path("node.key"), ca: path("ca.crt") }
    }

    #[test]
    fn errors_name_the_file_and_show_nothing_of_it() {
        let directory = tempfile::tempdir().expect("a directory");
        let (files, authority) = (files(directory.path()), Authority::create());
        let fault = || files.load().map(drop).expect_err("invalid");
        assert!(fault().contains("node.crt cannot be read: No such file"), "{}", fault());
        let issued = authority.issue(&["127.0.0.1"]);
        write(&files, &issued);
        assert!(fault().contains("ca.crt cannot be read"), "{}", fault());
        let ca = files.ca.as_ref().expect("set");
        fs::write(ca, "nothing").expect("written");
        assert!(fault().contains("ca.crt has no certificate"), "{}", fault());
        fs::write(ca, &authority.certificate).expect("written");
        assert!(files.load().is_ok_and(|loaded| loaded.identity.is_some() && loaded.roots.is_some()));
        // Without its last line.
        let cut = issued.key.trim_end().rsplit_once('\n').expect("several lines").0;
        fs::write(files.key.as_ref().expect("set"), cut).expect("written");
        let secret = issued.key.lines().nth(1).expect("several lines");
        assert!(fault().contains("node.key") && !fault().contains(secret), "{}", fault());
        let no_key = Files { key: None, ..files.clone() };
        assert_eq!(no_key.load().map(drop), Err("there is a certificate, but no key".to_owned()));
    }

    #[test]
    fn no_certificate_of_a_bundle_is_skipped() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let [one, two] = [(); 2].map(|()| Authority::create().certificate);
        let utf16 = format!("\u{feff}{one}{two}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        for (bytes, wanted) in [
            (format!("\u{feff}{one}{two}").replace('\n', "\r\n").into_bytes(), Ok(2)),
            (format!("# Zürich\n{one}{two}").replace('\n', " \t\n").into_bytes(), Ok(2)),
            (utf16, Ok(2)),
            (format!("{one}{}", two.replacen("\nMI", "\nAA", 1)).into_bytes(), Err("certificate 2 of")),
            (format!("{one}{}", &two[1..]).into_bytes(), Err("whose first line is not")),
            (format!("{one}{}", two.replace(" CERT", " TRUSTED CERT")).into_bytes(), Err("whose first line is not")),
            (format!("\u{feff}{one}\u{feff}{two}").into_bytes(), Err("has a byte order mark in line")),
            (format!("{}{two}", one.trim_end()).into_bytes(), Err("before -----BEGIN in line")),
            (format!("  {one}{two}").into_bytes(), Err("before -----BEGIN in line 1:")),
            ([b"# Z\xfcrich\n", one.as_bytes(), two.as_bytes()].concat(), Err("is not UTF-8 in line 1")),
        ] {
            fs::write(file.path(), &bytes).expect("written");
            let found = certificates(file.path()).and_then(|all| roots(file.path(), &all)).map(|roots| roots.len());
            match wanted {
                Ok(count) => assert_eq!(found, Ok(count), "{}", bytes.escape_ascii()),
                Err(cause) => assert!(found.as_ref().is_err_and(|why| why.contains(cause)), "{cause}: {found:?}"),
            }
        }
        assert_eq!(pem_text(Path::new("/dev/zero")), Err(format!("/dev/zero is longer than {PEM_BYTES_MAX} bytes")));
    }

    #[test]
    fn new_files_are_used_once_they_are_valid() {
        let directory = tempfile::tempdir().expect("a directory");
        let (files, authority) = (files(directory.path()), Authority::create());
        fs::write(files.ca.as_ref().expect("set"), &authority.certificate).expect("written");
        write(&files, &authority.issue(&["127.0.0.1"]));
        let settings = |files: &Files| {
            let chain = files.load()?.identity.ok_or("none")?.chain;
            Ok(TlsConfig { config: Arc::new(()), chain })
        };
        let followed = Reloadable::new(files.clone(), settings).expect("valid");
        assert_eq!(followed.refresh(), FileChange::None);
        let before = followed.get().chain.clone();

        let certificate = files.certificate.as_ref().expect("set");
        fs::remove_file(certificate).expect("removed");
        assert_eq!(followed.refresh(), FileChange::None, "it may be about to be replaced");
        assert!(matches!(followed.refresh(), FileChange::Invalid(fault) if fault.contains("node.crt")));
        assert_eq!(followed.refresh(), FileChange::None, "once is enough");
        assert_eq!(followed.get().chain, before);

        write(&files, &authority.issue_until(&["127.0.0.3"], 2020));
        assert_eq!(followed.refresh(), FileChange::None);
        assert_eq!(
            followed.refresh(),
            FileChange::Invalid("the certificate has expired on 2020-01-01".to_owned()),
            "the earlier one is still valid"
        );
        assert_eq!(followed.get().chain, before);

        write(&files, &authority.issue(&["127.0.0.2"]));
        assert_eq!((followed.refresh(), followed.refresh()), (FileChange::Loaded, FileChange::None));
        assert_ne!(followed.get().chain, before);
    }
}
