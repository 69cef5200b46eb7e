//! Keeps a copy of each certificate, so that a revocation finds it after a renewal, or after its folder is deleted.
use data_encoding::HEXLOWER;

use super::rotation::{AUTHORITIES, certificates};
use super::{ADMIN, Folder, Plan, Result, pki};

pub const DIR: &str = "ca/issued";
/// Releases up to 0.2.0 have kept only the replaced certificates, in this directory.
const REPLACED_DIR: &str = "ca/replaced";

pub struct Issued {
    /// The member or client.
    pub owner: String,
    pub is_of_member: bool,
    pub authority: &'static str,
    pub serial: Vec<u8>,
    pub public_key: Vec<u8>,
}

impl Issued {
    /// Describes the first certificate in `text`, if `init` has issued that.
    fn parse(text: &str) -> Option<Issued> {
        let (_, pem) = x509_parser::pem::parse_x509_pem(text.trim_start().as_bytes()).ok()?;
        let certificate = pem.parse_x509().ok()?;
        let issuer = certificate.issuer().to_string();
        let authority =
            AUTHORITIES.into_iter().find(|name| issuer == format!("CN={}", pki::authority_name(name)))?;

        // A client may be called `m1-server` or `app-http` too.
        let is_of_member = certificate.extended_key_usage().ok()??.value.server_auth;
        let subject = certificate.subject().to_string();
        let owner = match subject.split_once('=')? {
            ("CN", name) if !is_of_member => name,
            (_, name) => name.rsplit_once('-')?.0,
        };
        Some(Issued {
            owner: owner.to_owned(),
            is_of_member,
            authority,
            serial: certificate.serial.to_bytes_be(),
            public_key: certificate.public_key().subject_public_key.data.to_vec(),
        })
    }

    /// Returns the serial number as members report it.
    pub fn serial_hex(&self) -> String {
        HEXLOWER.encode(&self.serial)
    }
}

/// Returns the paths of a member's certificates and keys, without their extensions.
pub fn member_stems(name: &str) -> Vec<String> {
    vec![format!("{name}/server"), format!("{name}/peer")]
}

/// Like [`member_stems`], for a client or the administrator.
pub fn client_stems(name: &str) -> Vec<String> {
    match name {
        ADMIN => vec![format!("admin/{name}")],
        _ => vec![format!("clients/{name}/{name}"), format!("clients/{name}/{name}-http")],
    }
}

/// Returns the certificates at `stems`.
pub fn at(folder: &Folder, stems: &[String]) -> Result<Vec<Issued>> {
    let texts = stems.iter().map(|stem| folder.read(&format!("{stem}.pem"))).collect::<Result<Vec<_>>>()?;
    Ok(texts.iter().flatten().filter_map(|text| Issued::parse(text)).collect())
}

/// Keeps a copy of the current certificates of all members and clients in `plan`.
pub fn record(folder: &mut Folder, plan: &Plan) -> Result<()> {
    let members = plan.members.iter().chain(&plan.removed).flat_map(|member| member_stems(&member.name));
    let clients = plan.clients.iter().map(String::as_str).chain([ADMIN]).flat_map(client_stems);
    for stem in members.chain(clients) {
        let text = folder.read(&format!("{stem}.pem"))?.unwrap_or_default();
        if let Some((issued, first)) = Issued::parse(&text).zip(certificates(&text).next()) {
            folder
                .set(&format!("{DIR}/{}.{}.pem", issued.owner, issued.serial_hex()), format!("{first}\n"))?;
        }
    }
    Ok(())
}

/// Returns all known certificates of `owner`.
pub fn of(folder: &Folder, owner: &str) -> Result<Vec<Issued>> {
    let mut found = Vec::new();
    for path in folder.list(DIR)?.into_iter().chain(folder.list(REPLACED_DIR)?) {
        found.extend(Issued::parse(&folder.require(&path)?).filter(|issued| issued.owner == owner));
    }
    Ok(found)
}
