//! What the configuration of a Kafka client means for a link (docs/reference/link-sources.md). It fills in the settings that no
//! flag has given. A setting about security is used or refused; the others are ignored.

use std::path::Path;

use thetis_admin::api::links::{LinkMechanism, LinkOauth, LinkSettings};
use thetis_input::encoding;
use thetis_link::SYSTEM_AUTHORITIES;

use super::properties::{JAAS, Properties};
use crate::server;

const KERBEROS: &str = "a link cannot log in with Kerberos; use a listener of the source with SCRAM, PLAIN, OAUTHBEARER or \
    client certificates";

/// The beginnings of keys about security that change nothing about whom a link trusts, or as whom it logs in.
const HARMLESS: [&str; 18] = [
    "sasl.kerberos.",
    "sasl.login.connect.",
    "sasl.login.read.",
    "sasl.login.refresh.",
    "sasl.login.retry.",
    "sasl.oauthbearer.header.urlencode",
    "ssl.enabled.protocols",
    "ssl.protocol",
    "ssl.key.password",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.password",
    "ssl.truststore.type",
    "JAAS option ssl.truststore.type",
    "JAAS option awsDebugCreds",
    "JAAS option awsMaxRetries",
    "JAAS option awsMaxBackOffTimeMs",
    "JAAS option serviceName",
];

/// Takes the brokers, the login and TLS. Returns the lines that are ignored.
pub(super) fn source(text: &str, link: &mut LinkSettings) -> Result<Vec<usize>, String> {
    let file = &mut Properties::parse(text)?;
    let protocol = file.take(&["security.protocol"])?.map(|it| it.to_ascii_uppercase());
    let has = |prefix| file.left().any(|it| it.0.starts_with(prefix) && !it.2.is_empty());
    let (has_login, has_tls) = match protocol.as_deref() {
        Some("PLAINTEXT") => (false, false),
        Some("SSL") => (false, true),
        Some("SASL_PLAINTEXT") => (true, false),
        Some("SASL_SSL") => (true, true),
        Some(_) => {
            return Err(
                "security.protocol is not PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL".into()
            );
        }
        None if has("sasl.") || has("ssl.") || has("bootstrap.servers") => {
            (has("sasl."), has("ssl."))
        }
        None => {
            return Err("it has no security.protocol, sasl.jaas.config or sasl.username; name a client.properties, or a file \
                with only the line NAME:PASSWORD".into());
        }
    };
    if let (None, Some(list)) =
        (&link.source, file.take(&["bootstrap.servers", "metadata.broker.list"])?)
    {
        let bare = list.split(',').filter_map(|it| it.trim().rsplit("://").next());
        let brokers = server::addresses(&Vec::from_iter(bare).join(","));
        let brokers = brokers.map_err(|_| "bootstrap.servers is not a list of HOST:PORT")?;
        link.source = Some(brokers.0.iter().map(ToString::to_string).collect());
    }
    if has_login {
        login(file, link)?;
    }
    if has_tls {
        tls(file, link)?;
    }
    // The login goes only to the registry that it is for.
    if let (Some(wanted), None) =
        (link.registry_url.clone().filter(|it| !it.is_empty()), &link.registry_user)
    {
        let is_wanted =
            |url: &str| url.trim().trim_end_matches('/') == wanted.trim_end_matches('/');
        if file.take(&["schema.registry.url"])?.is_none_or(|it| it.split(',').any(is_wanted)) {
            registry_login(file, link)?;
        }
    }
    let ignored = ignored(file)?;
    // For a link that is altered, the protocol also says what it no longer has.
    if protocol.is_some() {
        link.mechanism.get_or_insert_default();
        link.user.get_or_insert_default();
        link.password.get_or_insert_default();
        link.tls_authorities.get_or_insert_default();
    }
    Ok(ignored)
}

/// Takes the registry's URL and login.
pub(super) fn registry(text: &str, link: &mut LinkSettings) -> Result<(), String> {
    let file = &mut Properties::parse(text)?;
    if link.registry_url.is_none() {
        let urls = file.take(&["schema.registry.url"])?;
        link.registry_url = urls.and_then(|it| Some(it.split(',').next()?.trim().to_owned()));
    }
    registry_login(file, link)?;
    let why =
        "it has no basic.auth.user.info; add it, or name a file with only the line NAME:PASSWORD";
    link.registry_user.as_ref().map(drop).ok_or_else(|| why.to_owned())
}

fn registry_login(file: &mut Properties, link: &mut LinkSettings) -> Result<(), String> {
    let source = file.take(&[
        "basic.auth.credentials.source",
        "schema.registry.basic.auth.credentials.source",
    ])?;
    if source.is_some_and(|it| it != "USER_INFO")
        || file.left().any(|it| it.0.contains("bearer.auth."))
    {
        return Err("a link logs in to a registry only with basic.auth.user.info; give --registry-login a file with the line \
            NAME:PASSWORD".into());
    }
    if let Some(info) =
        file.take_secret(&["basic.auth.user.info", "schema.registry.basic.auth.user.info"])?
    {
        let login = info.split_once(':').filter(|it| !it.0.contains([' ', '"', '\'']));
        let (user, password) = login.ok_or("basic.auth.user.info is not NAME:PASSWORD")?;
        link.registry_user = Some(user.to_owned());
        link.registry_password = Some(password.to_owned());
    }
    let paths = ["schema.registry.ssl.truststore.location", "schema.registry.ssl.ca.location"];
    pem(
        file,
        &mut link.registry_tls_authorities,
        &["schema.registry.ssl.truststore.certificates"],
        &paths,
    )
}

fn login(file: &mut Properties, link: &mut LinkSettings) -> Result<(), String> {
    let mechanism = match (mechanism(file)?, link.mechanism) {
        (Some(saved), Some(flag)) if saved != flag => {
            return Err(
                "it has another mechanism than --source-mechanism; leave out the flag".into()
            );
        }
        (saved, flag) => saved.or(flag),
    };
    link.mechanism = mechanism;
    let (users, passwords): (&[&str], &[&str]) = match mechanism {
        Some(LinkMechanism::AwsMskIam) => return Ok(()),
        Some(LinkMechanism::Oauthbearer) => {
            link.oauth = Some(oauth(file)?);
            (
                &[
                    "sasl.oauthbearer.client.credentials.client.id",
                    "JAAS option clientId",
                    "JAAS option oauth.client.id",
                    "sasl.oauthbearer.client.id",
                ],
                &[
                    "sasl.oauthbearer.client.credentials.client.secret",
                    "JAAS option clientSecret",
                    "JAAS option oauth.client.secret",
                    "sasl.oauthbearer.client.secret",
                ],
            )
        }
        _ => {
            (&["sasl.username", "JAAS option username"], &["sasl.password", "JAAS option password"])
        }
    };
    let missing =
        |keys: &[&str]| format!("it has neither {} nor the {}; add one", keys[0], keys[1]);
    let user = file.take(users)?.ok_or_else(|| missing(users))?;
    let password = file.take_secret(passwords)?.ok_or_else(|| missing(passwords))?;
    link.user = Some(user);
    link.password = Some(password);
    Ok(())
}

fn mechanism(file: &mut Properties) -> Result<Option<LinkMechanism>, String> {
    let name = file.take(&["sasl.mechanism", "sasl.mechanisms"])?.map(|it| it.to_ascii_uppercase());
    // A name wins over the module, as in Java: the modules of PLAIN and SCRAM only hold the password.
    let mut mechanism = match name.or(file.open_jaas()?).as_deref() {
        None => None,
        Some("PLAIN" | "PlainLoginModule") => Some(LinkMechanism::Plain),
        Some("SCRAM-SHA-256" | "SCRAM-SHA-512" | "ScramLoginModule") => Some(LinkMechanism::Scram),
        Some("OAUTHBEARER" | "OAuthBearerLoginModule") => Some(LinkMechanism::Oauthbearer),
        Some("AWS_MSK_IAM" | "IAMLoginModule") => Some(LinkMechanism::AwsMskIam),
        Some("GSSAPI" | "Krb5LoginModule") => return Err(KERBEROS.into()),
        Some(_) => {
            return Err("sasl.mechanism is not PLAIN, SCRAM-SHA-256, SCRAM-SHA-512, OAUTHBEARER or AWS_MSK_IAM".into());
        }
    };
    for key in [
        "sasl.login.callback.handler.class",
        "sasl.client.callback.handler.class",
        "sasl.oauthbearer.jwt.retriever.class",
    ] {
        match file.take(&[key])?.as_deref().and_then(|it| it.rsplit('.').next()) {
            // The same listener of MSK takes both mechanisms.
            Some("IAMOAuthBearerLoginCallbackHandler") => {
                mechanism = Some(LinkMechanism::AwsMskIam)
            }
            None
            | Some(
                "IAMClientCallbackHandler"
                | "OAuthBearerLoginCallbackHandler"
                | "JaasClientOauthLoginCallbackHandler"
                | "ClientCredentialsJwtRetriever"
                | "DefaultJwtRetriever",
            ) => {}
            Some(_) => {
                return Err(format!(
                    "a link cannot run the class in {key}; log in with a password or OAuth client credentials"
                ));
            }
        }
    }
    Ok(mechanism)
}

fn oauth(file: &mut Properties) -> Result<LinkOauth, String> {
    let url = file
        .take(&["sasl.oauthbearer.token.endpoint.url", "JAAS option oauth.token.endpoint.uri"])?;
    let token_url = url.ok_or(
        "it has no sasl.oauthbearer.token.endpoint.url; a link gets its tokens only from there",
    )?;
    let scope =
        file.take(&["sasl.oauthbearer.scope", "JAAS option scope", "JAAS option oauth.scope"])?;
    let listed = file.take(&["sasl.oauthbearer.extensions"])?;
    let mut extensions =
        Vec::from_iter(listed.iter().flat_map(|it| it.split(',')).map(|it| it.trim().to_owned()));
    for key in Vec::from_iter(file.left().map(|it| it.0.to_owned())) {
        if let Some(name) = key.strip_prefix("JAAS option extension_") {
            extensions.extend(file.take(&[&key])?.map(|value| format!("{name}={value}")));
        }
    }
    let mut trusted = None;
    let texts = ["JAAS option ssl.truststore.certificates", "https.ca.pem"];
    pem(file, &mut trusted, &texts, &["JAAS option ssl.truststore.location", "https.ca.location"])?;
    Ok(LinkOauth {
        token_url,
        scope: scope.unwrap_or_default(),
        extensions,
        tls_authorities: trusted.unwrap_or_default(),
    })
}

fn tls(file: &mut Properties, link: &mut LinkSettings) -> Result<(), String> {
    let texts = ["ssl.truststore.certificates", "ssl.ca.pem"];
    pem(file, &mut link.tls_authorities, &texts, &["ssl.truststore.location", "ssl.ca.location"])?;
    link.tls_authorities.get_or_insert_with(|| SYSTEM_AUTHORITIES.to_owned());
    let texts = ["ssl.keystore.certificate.chain", "ssl.certificate.pem"];
    pem(
        file,
        &mut link.tls_certificate,
        &texts,
        &["ssl.keystore.location", "ssl.certificate.location"],
    )?;
    pem(file, &mut link.tls_key, &["ssl.keystore.key", "ssl.key.pem"], &["ssl.key.location"])?;
    // A keystore has both.
    link.tls_key = link.tls_key.take().or_else(|| link.tls_certificate.clone());
    Ok(())
}

/// Sets a field that no flag has set, from the keys with a text in PEM or from those with the path of one.
fn pem(
    file: &mut Properties,
    field: &mut Option<String>,
    texts: &[&str],
    paths: &[&str],
) -> Result<(), String> {
    *field = field.take().or(file.take_secret(texts)?);
    for key in paths {
        // With "probe", librdkafka looks for the authorities of the system.
        let Some(path) = file.take(&[key])?.filter(|it| field.is_none() && it != "probe") else {
            continue;
        };
        let is_keystore = Path::new(&path).extension().is_some_and(|it| it == "jks" || it == "p12");
        let text = match encoding::read_bytes(Path::new(&path), encoding::TEXT_BYTES_MAX) {
            Err(error) if !is_keystore => {
                return Err(format!("could not read {path}, its {key}: {error}"));
            }
            bytes => bytes.and_then(|it| encoding::decode(&it)).ok(),
        };
        *field = Some(text.filter(|it| it.contains("-----BEGIN ")).ok_or_else(|| {
            format!(
                "{key} is no file in PEM, and a link cannot read JKS or PKCS#12; remove the line if it has only public \
                 authorities, or convert it and name store.pem: keytool -importkeystore -srckeystore {path} -destkeystore \
                 copy.p12 -deststoretype PKCS12 && openssl pkcs12 -in copy.p12 -nodes -out store.pem"
            )
        })?);
    }
    Ok(())
}

/// The lines that are left, unless one is about security.
fn ignored(file: &Properties) -> Result<Vec<usize>, String> {
    let mut lines = Vec::new();
    for (key, line, value) in file.left() {
        let begins =
            |all: &[&str]| all.iter().any(|it| key.to_lowercase().starts_with(&it.to_lowercase()));
        let why = match (key, &value.to_ascii_lowercase()[..]) {
            ("ssl.endpoint.identification.algorithm", "https")
            | ("enable.ssl.certificate.verification", "true")
            | ("sasl.oauthbearer.method", "oidc")
            | ("sasl.oauthbearer.grant.type", "client_credentials") => continue,
            (
                "ssl.endpoint.identification.algorithm" | "enable.ssl.certificate.verification",
                _,
            ) => &format!(
                "sets {key}, but a link always checks a broker's certificate and name; remove the line"
            ),
            _ if begins(&HARMLESS) => continue,
            _ if begins(&["JAAS option aws"]) => {
                "chooses AWS credentials, as awsRoleArn and awsProfileName do, but a link uses those of each node; remove the \
                 option, and give the nodes that role or profile"
            }
            _ if begins(&[JAAS]) => {
                "has a JAAS option that a link cannot use with this mechanism, such as tokenauth; remove it"
            }
            _ if begins(&["sasl.", "ssl.", "security."]) && !value.is_empty() => {
                "has a setting of SASL or TLS that would have no effect; check its spelling, security.protocol and \
                 sasl.mechanism, or remove it"
            }
            _ => {
                lines.push(line);
                continue;
            }
        };
        return Err(format!("line {line} {why}"));
    }
    lines.sort_unstable();
    Ok(lines)
}

#[cfg(test)]
mod tests;
