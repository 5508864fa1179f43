//! Which credentials are chosen. Nothing here sends a request.

use super::*;
use crate::bucket::s3;
use crate::bucket::service::Address;

fn variables(given: &[(&str, &str)]) -> Variables {
    given.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn choose(given: &[(&str, &str)]) -> Result<Source, String> {
    Source::choose(&Settings::default(), false, &variables(given)).map_err(|why| why.to_string())
}

fn keys(id: &str, secret: &str, token: Option<&str>) -> Source {
    let token = token.map(str::to_owned);
    Source::Keys(Keys { id: id.to_owned(), secret: secret.to_owned(), token })
}

/// `object_store` would go on to ask the metadata address of the cloud.
#[test]
fn without_credentials_there_is_no_client() {
    for given in [&[][..], &[("AWS_REGION", "eu-1"), ("AWS_ACCESS_KEY_ID", "")]] {
        let refused = s3::client(
            &Address { bucket: "bucket".to_owned(), ..Address::default() },
            &variables(given),
        );
        let why = refused.map(|_| ()).unwrap_err().to_string();
        assert!(why.contains("AWS_ACCESS_KEY_ID") && why.contains("credentials=instance"), "{why}");
    }
}

#[test]
fn half_of_a_way_is_told_and_not_replaced_by_another() {
    for (given, missing) in [
        ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"),
        ("AWS_SECRET_ACCESS_KEY", "AWS_ACCESS_KEY_ID"),
        ("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"),
        ("AWS_PROFILE", "cannot be read"),
        ("AWS_SHARED_CREDENTIALS_FILE", "cannot be read"),
    ] {
        let why = choose(&[(given, "/nowhere"), ("HOME", "/nowhere")]).unwrap_err();
        assert!(why.contains(missing), "{why}");
    }
}

#[test]
fn each_way_has_its_provider() {
    let home = tempfile::tempdir().unwrap();
    let file = home.path().join(".aws/credentials");
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    std::fs::write(&file, "[default]\naws_access_key_id=f\naws_secret_access_key=s\n").unwrap();
    let home = home.path().to_str().unwrap();
    let container = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
    let rows: [(&[(&str, &str)], &str); 5] = [
        (&[("AWS_ACCESS_KEY_ID", "k"), ("AWS_SECRET_ACCESS_KEY", "s")], "StaticCredential"),
        (&[("AWS_WEB_IDENTITY_TOKEN_FILE", "t"), ("AWS_ROLE_ARN", "r")], "WebIdentityProvider"),
        (&[("HOME", home)], "FileProvider"),
        (
            &[(container, "http://127.0.0.1:1/"), ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "t")],
            "EKSPodCredentialProvider",
        ),
        (&[("AWS_METADATA_ENDPOINT", "http://127.0.0.1:1")], "InstanceCredentialProvider"),
    ];
    // What comes first is taken, whatever else there is.
    for from in 0..rows.len() {
        let given: Vec<_> =
            rows[from..].iter().flat_map(|(given, _)| given.iter().copied()).collect();
        let client = s3::client(
            &Address { bucket: "bucket".to_owned(), ..Address::default() },
            &variables(&given),
        );
        let provider = format!("{:?}", client.unwrap().s3.credentials());
        assert!(provider.contains(rows[from].1), "{given:?}: {provider}");
    }
}

#[test]
fn the_settings_and_the_address_go_over_the_environment() {
    let given = variables(&[
        ("AWS_ACCESS_KEY_ID", "theirs"),
        ("AWS_SECRET_ACCESS_KEY", "theirs"),
        ("AWS_SESSION_TOKEN", "theirs"),
    ]);
    let ours = Settings {
        access_key: Some("ours".to_owned()),
        secret_key: Some("secret".to_owned()),
        ..Settings::default()
    };
    let chosen = Source::choose(&ours, false, &given);
    assert_eq!(chosen, Ok(keys("ours", "secret", None)), "their token would not fit");
    let chosen = Source::choose(&Settings::default(), false, &given);
    assert_eq!(chosen, Ok(keys("theirs", "theirs", Some("theirs"))));
    let chosen = Source::choose(&Settings::default(), true, &given);
    assert_eq!(chosen, Ok(Source::Instance { endpoint: None }));
}

#[test]
fn a_profile_is_found_by_its_name() {
    let text = "\
# aws_access_key_id = none
[default]
aws_access_key_id = one
aws_secret_access_key = a=b/c+
[ other ]
AWS_ACCESS_KEY_ID=two
aws_secret_access_key=two
;aws_session_token=none
aws_session_token = t
[role]
role_arn = arn:aws:iam::1:role/x
";
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), text).unwrap();
    let found = |profile| read(file.path(), profile).map(Source::Keys);
    assert_eq!(found("default"), Ok(keys("one", "a=b/c+", None)));
    assert_eq!(found("other"), Ok(keys("two", "two", Some("t"))));
    assert!(found("role").unwrap_err().contains("has no aws_access_key_id"));
    assert!(found("none").unwrap_err().contains("no profile \"none\""));

    let saved =
        "\u{feff}[default]\r\naws_access_key_id = \"one\" # old\r\naws_secret_access_key='a#b'";
    std::fs::write(&file, Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    assert_eq!(found("default"), Ok(keys("one", "a#b", None)));
}
