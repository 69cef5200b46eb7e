//! Generates descriptions of chains in the notation of `build.rs`: each property at each position, and seeded
//! combinations of the properties that interact.

use fastrand::Rng;

const SEED: u64 = 5280;
/// Random chains for each group of properties.
const RANDOM_CHAINS: usize = 150;

// In these lists, `|` separates the entries.

/// Limits of a certificate. The values of `usage` are bit strings: none, digitalSignature, keyCertSign, both.
const LIMITS: &str = "version=1 | version=2 | expired | early | ca | not-ca | without=basic | pathlen=0 | pathlen=1 | \
    pathlen=2 | usage=00 | usage=0780 | usage=0204 | usage=0284 critical=usage | eku=client | eku=server | \
    eku=client,server critical=eku | eku=any | eku=mail,any | eku=mail | eku=1.2.3 | eku= | unknown | \
    unknown critical=unknown | forged | trusted";

/// Legal but unusual fields.
const FIELDS: &str = "serial=00 | serial=00ff0102030405060708090a0b0c0d0e0f101112131415161718 | from=500101000000Z | \
    until=491231235959Z | until=99991231235959Z | from=2001010000Z | key-id=a | issuer-id=b | crl critical=crl | \
    ocsp | issuer-names | issuer-names critical=issuer-names | critical=names san=dns:a | raw=names:3000 | \
    raw=names:3000 critical=names | raw=names:3003880101 critical=names | raw=names:3009a2016187047f000001 | \
    raw=policies:3000 | policies=1 critical=policies | map=1:2 critical=mappings | no-any=0 critical=no-any | \
    explicit=5 critical=policy-constraints | key=rsa | key=p384 | key=p521 | key=ed25519 | cn=utf8:jörg | \
    cn=teletex:jörg | cn=teletex:app_1 | cn=bmp:jörg€ | cn=bmp-terminated:app_1 | cn=ia5:a@b | cn=numeric:12 | \
    cn=printable:*.a&b | cn=utf8:";

/// Fields for which Go refuses to parse a certificate. They would prevent the start if they were in the CA file.
const MALFORMED: &str = "version=4 | serial=ff | serial=0001 | cn=printable:app_1 | cn=ia5:jörg | cn=numeric:a | \
    cn=universal:a | cn=bmp:😀 | unknown twice=unknown | eku=client twice=eku | key-id=a critical=key-id | \
    issuer-id=a critical=issuer-id | ocsp critical=ocsp | raw=basic:0500 | raw=basic:30060101ff0201ff | \
    raw=usage:0500 | raw=eku:0500 | raw=eku:3003020101 | raw=names:0500 | raw=names:30058703010203 | raw=crl:0500 | \
    raw=ocsp:0500 | raw=key-id:0500 | raw=issuer-id:0500 | raw=no-any:0500 | raw=mappings:30023000 | \
    raw=policy-constraints:0500 | policies=1,1 | raw=constraints:3000 | raw=constraints:300ba0053003820161a1020500 | \
    permit=dns:a..org | permit=dns:a.org. | permit=uri:10.0.0.1 | permit=mail:a..b@a.org | permit=ip:10.0.0.0 | \
    exclude=ip:10.0.0.0/255.0.255.0 | san=dns:ö.org | san=uri:https://a.org:x | san=uri:https://a.org./ | \
    san=uri:https://a.org/%zz | san=uri:https://a^b | san=uri::a | san=uri:1:a";

const NAMES: &str = "dns:a.org | dns:DB.A.org | dns:x.db.a.org | dns:*.a.org | dns:ba.org | dns:a_b.a.org | \
    dns:a.org. | dns:b.org | ip:10.1.2.3 | ip:::1 | ip:::ffff:10.1.2.3 | mail:me@a.org | mail:Me@DB.A.org | \
    mail:\"me\"@A.org | mail:me | uri:spiffe://a.org/etcd | uri:https://me@DB.a.org:1/?x | uri:spiffe://b.org | \
    uri:urn:a | uri:https://10.1.2.3 | uri:https://[::1]:1 | dir:a | other:me@b.org";

const SUBTREES: &str = "dns:a.org | dns:.a.org | dns:db.a.org | dns: | ip:127.0.0.0/255.0.0.0 | ip:0.0.0.0/0.0.0.0 | \
    ip:10.1.2.0/255.255.255.128 | ip:::/:: | mail:a.org | mail:.a.org | mail:me@a.org | uri:a.org | uri:.a.org | \
    uri:db.a.org | dir:b | other:a.org";

const POLICIES: &str = "policies=1 | policies=1 | policies=2 | policies=1,2 | policies=any | policies=any | \
    policies=2,any | -";
const POLICY_LIMITS: &str = "explicit=0 | explicit=0 | explicit=1 | explicit=2 | explicit=3 | map=1:2 | \
    map=1:2 map=1:3 | map=2:1 | map=any:1 | no-map=0 | no-map=1 | no-any=0 | no-any=1";

/// Where a CA's certificate comes from.
const PLACES: &str = "cross-signed | cross-signed sent=1 untrusted | trusted | sent=0 | sent=2 | expired | \
    eku=server | eku=client | pathlen=0 | not-ca | forged | exclude=ip:127.0.0.0/255.0.0.0 | explicit=0 | key-id=a | \
    issuer-id=a";

/// Whole chains, for what random ones rarely reach.
const SHAPES: &str = "- | ca | version=1 | not-ca | expired | eku=server | unknown critical=unknown | forged | \
    trusted < untrusted | untrusted < sent=1 untrusted | - < sent=0 < - | - < - < sent=1 | \
    reversed < - < - < sent=1 | - < - < - < - < - < - < - < - < - < - < - < - | - < sent=120 < - | \
    - < namesakes=98 < - | - < namesakes=99 < - | issuer-id=a < key-id=a namesakes=120 < - | issuer-id=a < key-id=b | \
    - < name=2 < pathlen=0 | - < name=2 < pathlen=1 | name=1 < - | - < expired / - | - < expired / - < - | \
    - < - < expired / cross-signed sent=1 untrusted | - < eku=server / explicit=0 < - | \
    policies=1 < name=2 policies=any < policies=1 explicit=0 no-any=0 < - | \
    policies=1 < policies=any < policies=1 explicit=0 no-any=0 < - | - < name=2 < explicit=2 < - | \
    - < - < explicit=2 < - | policies=2 < policies=1 map=1:2 explicit=0 < - | \
    policies=1 < policies=1 map=1:2 explicit=0 < - | \
    policies=2 < policies=1 map=1:2 < policies=1 explicit=0 no-map=0 < - | \
    policies=2 < policies=1 map=1:2 < policies=1 explicit=0 no-map=1 < - | \
    - < permit=dir:b critical=constraints < - | - < - < permit=dir:b critical=constraints | \
    san=dns:*.a.org < exclude=dns:db.a.org | san=dns:*.a.org < permit=dns:db.a.org | \
    san=dns:b.org < raw=constraints:300da000a10930078205622e6f7267 | san=dns:b.org permit=dns:a.org < - | \
    - < san=dns:b.org < permit=dns:a.org | version=1 < permit=dns:a.org < -";

const DIGESTS: &str = "sha1 | sha224 | sha256 | sha384 | sha512";
const RSA_DIGESTS: &str = "md5 | sha256-pss32 | sha256-pss20 | sha384-pss48 | sha512-pss64";

pub fn descriptions() -> Vec<String> {
    let mut all: Vec<_> = entries(SHAPES).map(String::from).collect();
    for property in entries(LIMITS).chain(entries(FIELDS)) {
        all.extend([
            format!("{property} < - < -"),
            format!("- < {property} < -"),
            format!("- < - < {property}"),
        ]);
    }
    for property in entries(MALFORMED) {
        all.extend([format!("{property} < -"), format!("- < {property} < -")]);
    }
    for key in ["p256", "p384", "p521", "rsa"] {
        let digests = entries(DIGESTS).chain(entries(RSA_DIGESTS).filter(|_| key == "rsa"));
        all.extend(digests.map(|digest| format!("digest={digest} < key={key}")));
        all.extend([format!("forged < key={key}"), format!("- < key={key} digest=sha1")]);
    }
    all.push("forged < key=ed25519".into());
    for name in entries(NAMES) {
        let (kind, _) = name.split_once(':').unwrap();
        for subtree in entries(SUBTREES).filter(|subtree| subtree.starts_with(kind)) {
            all.extend(
                ["permit", "exclude"]
                    .map(|list| format!("san={name} < {list}={subtree} critical=constraints")),
            );
        }
    }
    let mut rng = Rng::with_seed(SEED);
    let groups: [fn(&mut Rng, bool) -> String; 4] = [limits, names, policies, places];
    for certificate in groups {
        for _ in 0..RANDOM_CHAINS {
            let levels: Vec<_> = (0..rng.u8(2..=5)).map(|level| certificate(&mut rng, level == 0)).collect();
            all.push(levels.join(" < "));
        }
    }
    all
}

fn limits(rng: &mut Rng, _is_leaf: bool) -> String {
    join([maybe(rng, 40, "", LIMITS), maybe(rng, 20, "", LIMITS)])
}

fn names(rng: &mut Rng, is_leaf: bool) -> String {
    match is_leaf {
        true => join([maybe(rng, 100, "san=", NAMES), maybe(rng, 50, "san=", NAMES)]),
        false => join([
            maybe(rng, 15, "san=", NAMES),
            maybe(rng, 50, "permit=", SUBTREES),
            maybe(rng, 30, "permit=", SUBTREES),
            maybe(rng, 30, "exclude=", SUBTREES),
        ]),
    }
}

fn policies(rng: &mut Rng, _is_leaf: bool) -> String {
    join([
        maybe(rng, 100, "", POLICIES),
        maybe(rng, 70, "", POLICY_LIMITS),
        maybe(rng, 40, "", POLICY_LIMITS),
    ])
}

fn places(rng: &mut Rng, is_leaf: bool) -> String {
    let count = if is_leaf { 1 } else { rng.u8(1..=2) };
    let twins = (0..count).map(|_| join([maybe(rng, if is_leaf { 0 } else { 70 }, "", PLACES)]));
    twins.collect::<Vec<_>>().join(" / ")
}

/// Returns a random entry of the list with a probability of `percent`.
fn maybe(rng: &mut Rng, percent: u8, prefix: &str, list: &'static str) -> Option<String> {
    let entry = entries(list).nth(rng.u32(..entries(list).count() as u32) as usize)?;
    (rng.u8(..100) < percent && entry != "-").then(|| format!("{prefix}{entry}"))
}

fn join<const N: usize>(properties: [Option<String>; N]) -> String {
    properties.into_iter().flatten().reduce(|all, next| format!("{all} {next}")).unwrap_or("-".into())
}

fn entries(list: &'static str) -> impl Iterator<Item = &'static str> {
    list.split(" | ")
}
