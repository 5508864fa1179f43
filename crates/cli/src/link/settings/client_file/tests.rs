//! Files of Java's client and of librdkafka.

use super::*;

const PLAIN: &str = "sasl.jaas.config=a.PlainLoginModule required";

fn read(text: &str) -> Result<LinkSettings, String> {
    let mut link = LinkSettings::default();
    source(text, &mut link).map(|_| link)
}

#[test]
fn a_password_is_read_as_its_client_reads_it() {
    for (text, password) in [
        (format!(r#"{PLAIN} username="ann" password="a\\"b\\\\c\u00e9";"#), "a\"b\\cé"),
        (
            format!(
                "! a \\\r\n{PLAIN} \\ \r\n  username = ann \\\r\n\tpassword='a:b;\\\r\n c=#' ;\r\n"
            ),
            "a:b;c=#",
        ),
        (format!(r#"{PLAIN} password\="a\:b" username\="ann";"#), "a:b"),
        ("sasl.password=old\rsasl.password = a\\b\\\rsasl.username: ann".to_owned(), "a\\b\\"),
    ] {
        let link = read(&text).unwrap();
        assert_eq!([link.user.unwrap(), link.password.unwrap()], ["ann", password]);
    }
}

#[test]
fn a_refusal_names_the_cause_and_no_secret() {
    for (text, cause) in [
        (format!(r#"{PLAIN} username="a" password="b"hush";"#), "line 1 is not"),
        (format!(r#"{PLAIN} username="a" password=b;hush;"#), "line 1 is not"),
        (format!("{PLAIN}\nusername='a' password='hush';"), "continue its lines"),
        (format!(r#"{PLAIN} username="a password=hush";"#), "another setting"),
        (format!("{PLAIN} username=a password=b hush=c;"), "JAAS option"),
        (format!("{PLAIN} username=a password='${{file:hush}}';"), "placeholder"),
        (format!("security.protocol=SSL\n{PLAIN} username=a password=hush;"), "line 2 has"),
        ("sasl.username=a sasl.password=hush".into(), "another setting"),
        ("sasl.mechanism=hush".into(), "sasl.mechanism is not"),
        ("sasl.username=a # hush".into(), "a comment"),
        ("sasl.mechanism=GSSAPI".into(), "Kerberos"),
        ("sasl.jaas.config=a.IAMLoginModule required awsRoleArn='hush';".into(), "each node"),
        ("ssl.truststore.location=a.jks\nssl.truststore.password=hush".into(), "keytool"),
        ("ssl.endpoint.identification.algorithm=none".into(), "always checks"),
        ("password=hush:1".into(), "NAME:PASSWORD"),
    ] {
        let error = read(&text).err().unwrap();
        assert!(error.contains(cause) && !error.contains("hush"), "{text}: {error}");
    }
}

#[test]
fn a_login_goes_only_to_its_own_registry() {
    let text = "security.protocol=ssl\nschema.registry.url=https://a/\nbasic.auth.user.info=k:s:1";
    for (url, password) in
        [(Some("https://a"), Some("s:1")), (Some("https://b"), None), (None, None)]
    {
        let mut link = LinkSettings { registry_url: url.map(Into::into), ..Default::default() };
        source(text, &mut link).unwrap();
        assert_eq!(link.registry_password.as_deref(), password);
        registry(text, &mut link).unwrap();
        assert_eq!(link.registry_user.unwrap(), "k");
    }
}
