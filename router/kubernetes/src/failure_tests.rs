use std::io;

use rustls::CertificateError;

use super::{LONGEST, chain, from_request, one_line};

/// Wraps an error in the same way as kube's connector.
fn from_tls(error: rustls::Error) -> kube::Error {
    kube::Error::Service(Box::new(io::Error::new(io::ErrorKind::InvalidData, error)))
}

#[test]
fn expired_certificate_error_mentions_the_clock() {
    for (error, pending) in [
        (CertificateError::Expired, "has expired: renew it, or correct this node's clock"),
        (CertificateError::NotValidYet, "is not valid yet: correct the clock of this node"),
        (CertificateError::UnknownIssuer, "was issued by an unknown CA"),
    ] {
        let failure =
            from_request(&from_tls(rustls::Error::InvalidCertificate(error)), "list", "nodes");
        assert!(failure.answered && failure.diagnosis.to_string().contains(pending), "{failure:?}");
    }
}

#[test]
fn wrapped_io_errors_are_recognised() {
    let wrapped = |kind: io::ErrorKind| {
        kube::Error::Service(Box::new(io::Error::other(io::Error::from(kind))))
    };
    for (kind, pending) in [
        (io::ErrorKind::ConnectionRefused, "refused the connection"),
        (io::ErrorKind::HostUnreachable, "there is no route to"),
        (io::ErrorKind::TimedOut, "did not respond in time"),
        (io::ErrorKind::BrokenPipe, "the request to list nodes failed"),
    ] {
        let failure = from_request(&wrapped(kind), "list", "nodes");
        assert!(
            !failure.answered && failure.diagnosis.to_string().contains(pending),
            "{failure:?}"
        );
    }
}

#[test]
fn foreign_text_is_shortened_to_one_line() {
    assert_eq!(one_line("a\n\tb\u{1b}[31m  c"), "a b[31m c");
    let long = one_line(&"word ".repeat(10_000));
    assert!(long.len() <= LONGEST + 4, "{}", long.len());
    // A single long word is cut too.
    assert!(one_line(&"x".repeat(10_000)).len() <= LONGEST + 4);
    assert_eq!(chain(&io::Error::other(io::Error::other("inner"))), "inner");
}
