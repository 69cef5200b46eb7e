//! Go's texts for errors of sockets and TLS.

use std::io;

use rustls::{AlertDescription, InvalidMessage as Invalid};

/// Returns Go's text for an error of a socket or TLS connection.
pub fn error_text(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(error) => tls_text(error),
        None if error.kind() == io::ErrorKind::UnexpectedEof => "EOF".into(),
        None => io_reason(error),
    }
}

/// Removes the PIN from PKCS #11 URIs in a text.
pub fn redact_pkcs11_pin(text: &str) -> String {
    const PIN: &str = "pin-value=";
    const REMOVED: &str = "<value removed>";
    let mut parts = text.split(PIN);
    let mut redacted = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let end = part.find([';', '&', '?', '\n']).unwrap_or(part.len());
        // If the PIN is already removed, the text after it need not belong to the URI.
        redacted.extend([PIN, REMOVED, part.strip_prefix(REMOVED).unwrap_or(&part[end..])]);
    }
    redacted
}

/// Returns the text of an I/O error as in Go, for example `no such file or directory`.
pub(crate) fn io_reason(error: &io::Error) -> String {
    let text = error.to_string();
    let reason = text.split(" (os error").next().unwrap_or(&text);
    let mut letters = reason.chars();
    let first = letters.next().map(|letter| letter.to_ascii_lowercase());
    first.into_iter().chain(letters).collect()
}

pub(crate) fn tls_text(error: &rustls::Error) -> String {
    use rustls::Error::*;
    match error {
        AlertReceived(alert) => format!("remote error: tls: {}", alert_text(*alert)),
        NoCertificatesPresented => "tls: client didn't provide a certificate".into(),
        DecryptError => "local error: tls: bad record MAC".into(),
        InvalidMessage(Invalid::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake".into()
        }
        PeerSentOversizedRecord => "local error: tls: record overflow".into(),
        InvalidCertificate(reason) => format!("tls: failed to verify certificate: x509: {reason}"),
        other => format!("tls: {other}"),
    }
}

/// Returns Go's name of an alert.
pub fn alert_text(alert: AlertDescription) -> String {
    let text = match u8::from(alert) {
        0 => "close notify",
        10 => "unexpected message",
        20 => "bad record MAC",
        21 => "decryption failed",
        22 => "record overflow",
        30 => "decompression failure",
        40 => "handshake failure",
        42 => "bad certificate",
        43 => "unsupported certificate",
        44 => "revoked certificate",
        45 => "expired certificate",
        46 => "unknown certificate",
        47 => "illegal parameter",
        48 => "unknown certificate authority",
        49 => "access denied",
        50 => "error decoding message",
        51 => "error decrypting message",
        60 => "export restriction",
        70 => "protocol version not supported",
        71 => "insufficient security level",
        80 => "internal error",
        86 => "inappropriate fallback",
        90 => "user canceled",
        100 => "no renegotiation",
        109 => "missing extension",
        110 => "unsupported extension",
        111 => "certificate unobtainable",
        112 => "unrecognized name",
        113 => "bad certificate status response",
        114 => "bad certificate hash value",
        115 => "unknown PSK identity",
        116 => "certificate required",
        120 => "no application protocol",
        121 => "encrypted client hello required",
        number => return format!("alert({number})"),
    };
    text.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pin_is_removed() {
        let redacted = redact_pkcs11_pin("--key-file=pkcs11:token=a?pin-value=12 34&module-path=/m");
        assert_eq!(redacted, "--key-file=pkcs11:token=a?pin-value=<value removed>&module-path=/m");
        assert_eq!(redact_pkcs11_pin("pin-value=1\nUsage:"), "pin-value=<value removed>\nUsage:");
        for text in ["a.key", "key = pkcs11:token=a?pin-value=<value removed>, trusted-ca = ca.pem"] {
            assert_eq!(redact_pkcs11_pin(text), text);
        }
    }
}
