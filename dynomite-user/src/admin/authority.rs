//! Authorization of requests at the stats port that change the node: they need the token or a client certificate.
//! A node that has neither takes them only from its own host and from members.
//! Owns: the decision. Reading needs no authorization, except as `key_names` says.

use std::sync::Arc;

use dynomite_tls::OperatorTls;
use hyper::StatusCode;
use sha2::{Digest as _, Sha256};
use subtle::ConstantTimeEq as _;

#[derive(Debug, Default)]
pub struct Authority {
    /// `None`: there is no token.
    token: Option<TokenDigest>,
    /// `None`: no TLS.
    pub tls: Option<Arc<OperatorTls>>,
}

/// The digest of a token, which is compared in constant time. `Debug` cannot show the token.
#[derive(Debug)]
struct TokenDigest([u8; 32]);

/// How a request came.
#[derive(Clone, Copy, Debug, Default)]
pub struct RequestChannel {
    pub is_encrypted: bool,
    /// The other end has a certificate of the configured CA.
    pub has_certificate: bool,
    /// It is a program on this machine.
    pub is_local: bool,
    /// It has the address of a member, or of a node that is expected to become one.
    pub is_member: bool,
}

fn hash(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

impl Authority {
    pub fn new(token: Option<&str>, tls: Option<Arc<OperatorTls>>) -> Authority {
        Authority { token: token.map(|token| TokenDigest(hash(token))), tls }
    }

    /// Changes need a token or a certificate.
    pub fn is_configured(&self) -> bool {
        self.token.is_some() || self.tls.is_some()
    }

    /// Returns the status and the reason if a request may not change anything. `authorization`: the header of that name.
    pub fn permit(&self, authorization: Option<&str>, from: RequestChannel) -> Result<(), (StatusCode, &'static str)> {
        if from.has_certificate || !self.is_configured() && (from.is_local || from.is_member) {
            return Ok(());
        }
        if !self.is_configured() {
            let why = "without an admin_token, this node takes changes only from its own host and from members";
            return Err((StatusCode::FORBIDDEN, why));
        }
        if self.tls.is_some() && !from.is_encrypted && !from.is_local {
            return Err((StatusCode::FORBIDDEN, "changes are accepted over HTTPS only, except from this machine"));
        }
        let given = authorization.and_then(|value| {
            let (scheme, token) = value.split_once(' ')?;
            scheme.eq_ignore_ascii_case("bearer").then(|| hash(token.trim()))
        });
        let is_right =
            |TokenDigest(token): &TokenDigest| given.is_some_and(|given: [u8; 32]| token.ct_eq(&given).into());
        if self.token.as_ref().is_some_and(is_right) {
            return Ok(());
        }
        let why = match (&self.token, &self.tls) {
            (Some(_), None) if given.is_some() => {
                "the token is wrong: changes need the header 'Authorization: Bearer TOKEN' with the admin_token"
            }
            (Some(_), None) => "changes need the header 'Authorization: Bearer TOKEN' with the admin_token",
            (Some(_), Some(_)) => {
                "changes need a certificate of the ca in stats_tls, or the header 'Authorization: Bearer TOKEN' with the \
                 admin_token"
            }
            (None, _) => "changes need a certificate of the ca in stats_tls",
        };
        Err((StatusCode::UNAUTHORIZED, why))
    }
}

#[cfg(test)]
mod tests {
    use dynomite_tls::Files;
    use dynomite_tls::testing::Authority as Issuer;

    use super::*;

    const PLAIN: RequestChannel =
        RequestChannel { is_encrypted: false, has_certificate: false, is_local: false, is_member: false };

    fn check(authority: &Authority, authorization: Option<&str>, from: RequestChannel, status: u16) {
        let refused = authority.permit(authorization, from).err();
        assert_eq!(refused.map_or(200, |(status, _)| status.as_u16()), status, "{authorization:?} {from:?}");
    }

    #[test]
    fn changes_need_what_is_configured() {
        let with_token = Authority::new(Some("secret"), None);
        check(&Authority::default(), Some("Bearer any"), PLAIN, 403);
        for near in [RequestChannel { is_local: true, ..PLAIN }, RequestChannel { is_member: true, ..PLAIN }] {
            check(&Authority::default(), None, near, 200);
            check(&with_token, None, near, 401);
        }
        check(&with_token, Some("Bearer secret"), PLAIN, 200);
        check(&with_token, Some("bearer  secret "), PLAIN, 200);
        for wrong in [None, Some("secret"), Some("Bearer secre"), Some("Basic secret"), Some("Bearer ")] {
            check(&with_token, wrong, PLAIN, 401);
        }
        let reason = |header| with_token.permit(header, PLAIN).unwrap_err().1;
        assert!(reason(Some("Bearer secre")).contains("is wrong") && !reason(None).contains("is wrong"));
        assert!(!format!("{with_token:?}").contains("secret"));

        let directory = tempfile::tempdir().expect("a directory");
        let path = |name: &str| directory.path().join(name);
        let issuer = Issuer::create();
        let issued = issuer.issue(&["localhost"]);
        for (name, text) in [("ca", &issuer.certificate), ("certificate", &issued.certificate), ("key", &issued.key)] {
            std::fs::write(path(name), text).expect("written");
        }
        let files = Files { certificate: Some(path("certificate")), key: Some(path("key")), ca: Some(path("ca")) };
        let tls = Arc::new(OperatorTls::new(files).expect("valid"));
        let encrypted = RequestChannel { is_encrypted: true, ..PLAIN };
        let certified = RequestChannel { has_certificate: true, ..encrypted };
        let local = RequestChannel { is_local: true, ..PLAIN };
        for (authority, token) in
            [(Authority::new(None, Some(tls.clone())), 401), (Authority::new(Some("secret"), Some(tls)), 200)]
        {
            check(&authority, None, certified, 200);
            check(&authority, None, encrypted, 401);
            check(&authority, Some("Bearer secret"), encrypted, token);
            check(&authority, Some("Bearer secret"), local, token);
            check(&authority, Some("Bearer secret"), PLAIN, 403);
        }
    }
}
