//! The extensions of a certificate, as far as Go evaluates them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use gotext::quote;

use crate::constraints::{self, Constraints};
use crate::der::{self, Der};

/// The extensions that are evaluated.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    pub(crate) key_usage: Option<KeyUsage>,
    pub(crate) basic_constraints: Option<BasicConstraints>,
    pub(crate) names: Option<Names>,
    pub(crate) constraints: Option<Constraints>,
    /// Object identifiers of the extended key usages. An empty list allows every purpose.
    pub(crate) purposes: Vec<String>,
    pub(crate) key_id: Vec<u8>,
    pub(crate) authority_key_id: Vec<u8>,
    pub(crate) policies: Policies,
    /// Whether there is a critical extension that is not understood.
    pub(crate) has_strange_critical: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyUsage {
    /// No bit is set. Go treats this like a missing extension.
    pub(crate) is_empty: bool,
    pub(crate) signs_certificates: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BasicConstraints {
    pub(crate) is_authority: bool,
    /// How many intermediate authorities may follow between this one and the leaf.
    pub(crate) path_length: Option<i64>,
}

/// The subject's alternative names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    /// The encoded value of the extension.
    pub(crate) raw: Vec<u8>,
    pub(crate) dns: Vec<String>,
    pub(crate) emails: Vec<String>,
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) uris: Vec<String>,
}

/// The extensions about certificate policies (RFC 5280, 4.2.1.4, 5, 11 and 14).
#[derive(Clone, Debug, Default)]
pub(crate) struct Policies {
    pub(crate) own: Vec<Vec<u8>>,
    /// Policies of the issuer, each with its name in the subject's domain.
    pub(crate) mappings: Vec<(Vec<u8>, Vec<u8>)>,
    /// After how many more certificates each of these rules takes effect.
    pub(crate) require_explicit: Option<i64>,
    pub(crate) inhibit_mapping: Option<i64>,
    pub(crate) inhibit_any: Option<i64>,
}

impl Extensions {
    /// Parses the contents of the field; the error is Go's text.
    pub(crate) fn parse(mut field: Der<'_>) -> Result<Extensions, String> {
        let mut all = field.sequence().ok_or("x509: malformed extensions")?;
        let (mut found, mut seen) = (Extensions::default(), BTreeSet::new());
        while !all.is_empty() {
            let mut one = all.sequence().ok_or("x509: malformed extension")?;
            let oid = one.read(der::OBJECT_IDENTIFIER).ok_or("x509: malformed extension OID field")?;
            let is_critical = one.is_next(der::BOOLEAN)
                && one.boolean().ok_or("x509: malformed extension critical field")?;
            let value = one.read(der::OCTET_STRING).ok_or("x509: malformed extension value field")?;
            let name = der::dotted(oid);
            if !seen.insert(oid) {
                return Err(format!("x509: certificate contains duplicate extension with OID {name:?}"));
            }
            let is_understood = found.add(&name, is_critical, value)?;
            found.has_strange_critical |= is_critical && !is_understood;
        }
        Ok(found)
    }

    /// Adds one extension. Returns `false` if it is not understood.
    fn add(&mut self, name: &str, is_critical: bool, value: &[u8]) -> Result<bool, String> {
        let mut der = Der(value);
        let not_critical = |what: &str| match is_critical {
            true => Err(format!("x509: {what} incorrectly marked critical")),
            false => Ok(()),
        };
        match name {
            "2.5.29.15" => {
                let (bytes, _) = der.bits().ok_or("x509: invalid key usage")?;
                let bits = bytes.first().copied().unwrap_or(0);
                let is_empty = bits == 0 && bytes.get(1).is_none_or(|bits| bits & 0x80 == 0);
                self.key_usage = Some(KeyUsage { is_empty, signs_certificates: bits & 0x04 != 0 });
            }
            "2.5.29.19" => {
                self.basic_constraints = Some(basic(&mut der).ok_or("x509: invalid basic constraints")?);
            }
            "2.5.29.17" => {
                let names = Names::parse(value)?;
                let is_understood = !(names.dns.is_empty()
                    && names.emails.is_empty()
                    && names.addresses.is_empty()
                    && names.uris.is_empty());
                self.names = Some(names);
                return Ok(is_understood);
            }
            "2.5.29.30" => {
                let (constraints, is_understood) = Constraints::parse(value)?;
                self.constraints = Some(constraints);
                return Ok(is_understood);
            }
            "2.5.29.31" => check_list(der, "x509: invalid CRL distribution points")?,
            "2.5.29.35" => {
                not_critical("authority key identifier")?;
                let mut fields = der.sequence().ok_or("x509: invalid authority key identifier")?;
                let id = fields.optional(0x80).ok_or("x509: invalid authority key identifier")?;
                self.authority_key_id = id.unwrap_or_default().to_vec();
            }
            "2.5.29.14" => {
                not_critical("subject key identifier")?;
                self.key_id =
                    der.read(der::OCTET_STRING).ok_or("x509: invalid subject key identifier")?.to_vec();
            }
            "2.5.29.37" => {
                let words = "x509: invalid extended key usages";
                let mut purposes = der.sequence().ok_or(words)?;
                while !purposes.is_empty() {
                    self.purposes.push(der::dotted(purposes.read(der::OBJECT_IDENTIFIER).ok_or(words)?));
                }
            }
            "1.3.6.1.5.5.7.1.1" => {
                not_critical("authority info access")?;
                check_list(der, "x509: invalid authority info access")?;
            }
            _ => return self.policies.add(name, der),
        }
        Ok(true)
    }
}

impl Policies {
    fn add(&mut self, name: &str, mut der: Der<'_>) -> Result<bool, String> {
        match name {
            "2.5.29.32" => {
                let words = "x509: invalid certificate policies";
                let (mut list, mut seen) = (der.sequence().ok_or(words)?, BTreeSet::new());
                while !list.is_empty() {
                    let policy = list
                        .sequence()
                        .and_then(|mut policy| policy.read(der::OBJECT_IDENTIFIER))
                        .ok_or(words)?;
                    if policy.is_empty() || !seen.insert(policy) {
                        return Err(words.into());
                    }
                    self.own.push(policy.to_vec());
                }
            }
            "2.5.29.33" => {
                let words = "x509: invalid policy mappings extension";
                let mut list = der.sequence().ok_or(words)?;
                while !list.is_empty() {
                    let mut pair = list.sequence().ok_or(words)?;
                    let mut next = || pair.read(der::OBJECT_IDENTIFIER).map(<[u8]>::to_vec).ok_or(words);
                    self.mappings.push((next()?, next()?));
                }
            }
            "2.5.29.36" => {
                let words = "x509: invalid policy constraints extension";
                let mut fields = der.sequence().ok_or(words)?;
                let mut next = |tag: u8| match fields.is_next(tag) {
                    true => fields.small(tag).map(Some).ok_or(words),
                    false => Ok(None),
                };
                (self.require_explicit, self.inhibit_mapping) = (next(0x80)?, next(0x81)?);
            }
            "2.5.29.54" => {
                let number = der.small(der::INTEGER).ok_or("x509: invalid inhibit any policy extension")?;
                self.inhibit_any = Some(number);
            }
            _ => return Ok(false),
        }
        Ok(true)
    }
}

fn basic(der: &mut Der<'_>) -> Option<BasicConstraints> {
    let mut fields = der.sequence()?;
    let is_authority = if fields.is_next(der::BOOLEAN) { fields.boolean()? } else { false };
    let path_length = if fields.is_next(der::INTEGER) { Some(fields.small(der::INTEGER)?) } else { None };
    path_length.is_none_or(|length| length >= 0).then_some(BasicConstraints { is_authority, path_length })
}

/// Checks that the value is a list. Its contents are not used.
fn check_list(mut der: Der<'_>, words: &str) -> Result<(), String> {
    let mut list = der.sequence().ok_or(words)?;
    while !list.is_empty() {
        list.sequence().ok_or(words)?;
    }
    Ok(())
}

impl Names {
    fn parse(value: &[u8]) -> Result<Names, String> {
        let mut list = Der(value).sequence().ok_or("x509: invalid subject alternative names")?;
        let mut names = Names { raw: value.to_vec(), ..Names::default() };
        while !list.is_empty() {
            let name = list.next().ok_or("x509: invalid subject alternative name")?;
            let text = |what: &str| match str::from_utf8(name.contents) {
                Ok(text) if text.is_ascii() => Ok(text.to_owned()),
                _ => Err(format!("x509: SAN {what} is malformed")),
            };
            match name.tag {
                0x81 => names.emails.push(text("rfc822Name")?),
                0x82 => names.dns.push(text("dNSName")?),
                0x86 => {
                    let uri = text("uniformResourceIdentifier")?;
                    if !constraints::is_domain(constraints::uri_host(&uri).unwrap_or_default(), false) {
                        return Err(format!(
                            "x509: cannot parse URI {}: invalid domain",
                            quote(uri.as_bytes())
                        ));
                    }
                    names.uris.push(uri);
                }
                0x87 => names.addresses.push(constraints::address(name.contents).ok_or_else(|| {
                    format!("x509: cannot parse IP address of length {}", name.contents.len())
                })?),
                _ => {}
            }
        }
        Ok(names)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_and_policies_may_not_occur_twice() {
        let sequence = |parts: &[&[u8]]| der::write(der::SEQUENCE, parts);
        let extension = |last: u8, value: &[u8]| {
            let oid = der::write(der::OBJECT_IDENTIFIER, &[&[0x55, 29, last]]);
            sequence(&[&oid, &der::write(der::OCTET_STRING, &[value])])
        };
        let policies = |all: &[u8]| {
            let policy = |last: &u8| sequence(&[&der::write(der::OBJECT_IDENTIFIER, &[&[0x2a, *last]])]);
            extension(32, &sequence(&[&all.iter().flat_map(policy).collect::<Vec<u8>>()]))
        };
        let parse = |extensions: &[Vec<u8>]| {
            let field = sequence(&[&extensions.concat()]);
            Extensions::parse(Der(&field)).map(|found| found.policies.own)
        };
        assert_eq!(parse(&[policies(&[3, 4]), extension(99, &[])]), Ok(vec![vec![0x2a, 3], vec![0x2a, 4]]));
        assert_eq!(parse(&[policies(&[3, 4, 3])]).unwrap_err(), "x509: invalid certificate policies");
        assert_eq!(
            parse(&[extension(99, &[]), policies(&[3]), extension(99, &[])]).unwrap_err(),
            "x509: certificate contains duplicate extension with OID \"2.5.29.99\""
        );
    }
}
