//! From the settings `table.catalog*` to the options of a foreign catalog. Refuses those that would have no effect.

use reqwest::Url;
use thetis_iceberg::{NAMESPACE, RestOptions, Signing};
use thetis_input::secret;

use crate::Error;
use crate::config::settings::Settings;
use crate::config::table_location::TableLocation;

/// `None` for the built-in catalog. Reads the files, and sends nothing.
pub(crate) fn options(settings: &Settings) -> Result<Option<RestOptions>, Error> {
    let options = RestOptions {
        url: settings.table_catalog.0.clone().unwrap_or_default(),
        warehouse: Some(settings.table_catalog_warehouse.clone()).filter(|it| !it.is_empty()),
        namespace: settings.table_catalog_namespace.clone(),
        token_file: settings.table_catalog_token_file.0.clone(),
        credentials_file: settings.table_catalog_credentials_file.0.clone(),
        oauth_url: settings.table_catalog_oauth_url.0.clone(),
        oauth_scope: settings.table_catalog_oauth_scope.clone(),
        ca_file: settings.table_catalog_ca_file.0.clone(),
        timeout: settings.table_catalog_timeout,
        signing: signing(settings),
        prefers_vended: settings.table_catalog_vended_credentials,
        bucket: match TableLocation::of(settings, true) {
            Some(TableLocation::Bucket(url)) => Some(url),
            Some(TableLocation::Directory(_)) | None => None,
        },
    };
    let has_catalog = !options.url.is_empty();
    let mut has_tls = has_catalog && is_https("table.catalog", &options.url)?;
    if let Some(url) = &options.oauth_url {
        has_tls |= is_https("table.catalog_oauth_url", url)?;
    }
    let catalog = ("table.catalog", has_catalog);
    let oauth = ("table.catalog_credentials_file", options.credentials_file.is_some());
    let signed = ("table.catalog_signing_name", options.signing.is_some());
    for (key, is_set, (needed, is_there)) in [
        ("warehouse", options.warehouse.is_some(), catalog),
        ("namespace", options.namespace != NAMESPACE, catalog),
        ("token_file", options.token_file.is_some(), catalog),
        ("credentials_file", options.credentials_file.is_some(), catalog),
        ("signing_name", options.signing.is_some(), catalog),
        ("signing_region", !settings.table_catalog_signing_region.is_empty(), signed),
        ("vended_credentials", options.prefers_vended, catalog),
        ("oauth_url", options.oauth_url.is_some(), oauth),
        ("oauth_scope", options.oauth_scope != "catalog", oauth),
        ("ca_file", options.ca_file.is_some(), ("an https address in table.catalog", has_tls)),
    ] {
        if is_set && !is_there {
            let why = format!("table.catalog_{key} is set without {needed}");
            return Err(Error::settings(why).hint("set both, or neither"));
        }
    }
    if options.namespace.split('.').any(str::is_empty) {
        let why = format!("table.catalog_namespace {:?} has an empty level", options.namespace);
        return Err(Error::settings(why).hint("write it like lake or lake.streams"));
    }
    check_signing(&options)?;
    check_files(&options)?;
    options.check().map_err(|why| Error::settings(why.to_string()))?;
    Ok(has_catalog.then_some(options))
}

/// The region is empty if neither its setting nor the host has one.
fn signing(settings: &Settings) -> Option<Signing> {
    let name = Some(settings.table_catalog_signing_name.clone()).filter(|it| !it.is_empty())?;
    let region = match settings.table_catalog_signing_region.as_str() {
        "" => settings.table_catalog.0.as_deref().and_then(region_of).unwrap_or_default(),
        region => region.to_owned(),
    };
    Some(Signing { name, region })
}

/// The region in an address such as `https://glue.REGION.amazonaws.com`.
fn region_of(url: &str) -> Option<String> {
    let url = Url::parse(url).ok()?;
    let host = url.host_str()?;
    let (before, _) = host.split_once(".amazonaws.com").or_else(|| host.split_once(".api.aws"))?;
    Some(before.trim_end_matches(".vpce").rsplit_once('.')?.1.to_owned())
}

fn check_signing(options: &RestOptions) -> Result<(), Error> {
    let Some(Signing { name, region }) = &options.signing else { return Ok(()) };
    if options.token_file.is_some() || options.credentials_file.is_some() {
        let why = "table.catalog_signing_name is set beside a file with a token or a login";
        return Err(Error::settings(why).hint("keep the one that the catalog accepts"));
    }
    let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-';
    for (key, value, example) in [("name", name, "glue"), ("region", region, "eu-west-1")] {
        if value.is_empty() || !value.chars().all(is_plain) {
            let why = format!("table.catalog_signing_{key} {value:?} is no {key} of AWS");
            return Err(Error::settings(why).hint(format!("write it like {example}")));
        }
    }
    Ok(())
}

/// The value is not shown, as it may hold a password.
fn is_https(key: &str, text: &str) -> Result<bool, Error> {
    let why = match Url::parse(text) {
        Err(error) => format!("is no URL ({error})"),
        Ok(url) if !matches!(url.scheme(), "http" | "https") => "is no HTTP address".to_owned(),
        Ok(url) if url.authority().contains('@') => {
            "has a user, which belongs in a file".to_owned()
        }
        Ok(url) if url.query().or(url.fragment()).is_some() => "has parameters".to_owned(),
        Ok(url) => return Ok(url.scheme() == "https"),
    };
    Err(Error::settings(format!("{key} {why}")).hint("write it like https://HOST:PORT/PATH"))
}

fn check_files(options: &RestOptions) -> Result<(), Error> {
    let failed = |key: &str, why: String| Error::settings(format!("table.catalog_{key}: {why}"));
    let warn = |warning: String| tracing::warn!("{warning}");
    if options.token_file.is_some() && options.credentials_file.is_some() {
        let why = "table.catalog_token_file and table.catalog_credentials_file are both set";
        return Err(Error::settings(why).hint("keep the one that the catalog accepts"));
    }
    if let Some(file) = &options.token_file {
        secret::token(file, warn).map_err(|why| failed("token_file", why.to_string()))?;
    }
    if let Some(file) = &options.credentials_file {
        secret::login(file, warn).map_err(|why| failed("credentials_file", why.to_string()))?;
    }
    if let Some(file) = &options.ca_file {
        thetis_net::tls::client(file).map_err(|why| failed("ca_file", why.to_string()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_region_is_read_from_a_host_of_aws() {
        for host in
            ["glue.r-1.amazonaws.com.cn", "s3tables.r-1.api.aws", "a.glue.r-1.vpce.amazonaws.com"]
        {
            assert_eq!(region_of(&format!("https://{host}/iceberg")).unwrap(), "r-1");
        }
        assert_eq!(region_of("https://glue.r-1.example.com"), None);
    }
}
