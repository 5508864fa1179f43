//! What the REST endpoints of AWS Glue and S3 Tables demand beyond Iceberg's protocol.

use thetis_object::AwsSigner;
use thetis_types::clock::Entropy;

use super::RestOptions;
use crate::Error;
use crate::names::is_aws_name;

/// For whom requests are signed with AWS's Signature Version 4.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Signing {
    /// The service, such as `glue` or `s3tables`.
    pub name: String,
    /// Its region.
    pub region: String,
}

/// Which service keeps the tables.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Aws {
    /// In a bucket of the client's choice.
    Glue,
    /// By its own endpoint, or by that of Glue.
    S3Tables,
}

impl Aws {
    /// `None` for any other catalog, also behind a gateway that asks for signatures.
    pub(super) fn of(options: &RestOptions) -> Option<Aws> {
        let warehouse = options.warehouse.as_deref().unwrap_or_default();
        match options.signing.as_ref()?.name.as_str() {
            "s3tables" => Some(Aws::S3Tables),
            "glue" if warehouse.contains("s3tablescatalog") => Some(Aws::S3Tables),
            "glue" => Some(Aws::Glue),
            _ => None,
        }
    }

    pub(super) fn check(self, options: &RestOptions) -> Result<(), Error> {
        let namespace = &options.namespace;
        let is_reserved = self == Aws::S3Tables && namespace.starts_with("aws");
        let why = if !is_aws_name(namespace) || is_reserved {
            format!(
                "AWS does not accept table.catalog_namespace {namespace:?}; use one level of small \
                 letters, digits and inner underscores, which for S3 Tables does not begin with aws"
            )
        } else if prefix(options)
            .is_some_and(|it| !it.starts_with("arn:") || !it.contains(":bucket/"))
        {
            format!(
                "table.catalog_warehouse {:?} is no table bucket; write it like \
                 arn:aws:s3tables:REGION:ACCOUNT:bucket/NAME",
                prefix(options).unwrap_or_default()
            )
        } else if self == Aws::Glue && s3_address(options).is_none() {
            "Glue chooses no place for tables; set table.location to s3://BUCKET/PREFIX".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::Invalid(why))
    }

    /// The query of a request that drops a table. S3 Tables always deletes the files, and Glue never does.
    pub(super) fn drop_query(self, table: &str, is_purge: bool) -> Result<&'static str, Error> {
        match self {
            Aws::Glue => Ok(""),
            Aws::S3Tables if is_purge => Ok("?purgeRequested=true"),
            Aws::S3Tables => Err(Error::Invalid(format!(
                "S3 Tables cannot drop the table {table} and keep its files, so nothing was \
                 dropped; add --purge to delete both"
            ))),
        }
    }
}

/// What is in the paths of S3 Tables, before it is escaped.
pub(super) fn prefix(options: &RestOptions) -> Option<&str> {
    let is_direct = options.signing.as_ref().is_some_and(|it| it.name == "s3tables");
    is_direct.then(|| options.warehouse.as_deref().unwrap_or_default())
}

/// Our bucket and its parameters, if it is one of S3.
fn s3_address(options: &RestOptions) -> Option<(&str, &str)> {
    let address = options.bucket.as_deref().filter(|it| it.starts_with("s3://"))?;
    Some(address.split_once('?').unwrap_or((address, "")))
}

/// A place for a new table of Glue. It is not that of a dropped table, whose files Glue's optimizer would take for orphans.
pub(super) fn location(
    options: &RestOptions,
    table: &str,
    entropy: &dyn Entropy,
) -> Option<String> {
    let root = s3_address(options)?.0.trim_end_matches('/');
    Some(format!("{root}/{}/{table}-{:08x}", options.namespace, entropy.next_u64() >> 32))
}

pub(super) fn signer(options: &RestOptions) -> Result<Option<AwsSigner>, Error> {
    let Some(Signing { name, region }) = &options.signing else { return Ok(None) };
    let mut parameters = s3_address(options).unwrap_or_default().1.split('&');
    let signer = AwsSigner::new(name, region, parameters.any(|it| it == "credentials=instance"));
    signer.map(Some).map_err(|mut why| {
        if let thetis_object::SetupError::NoCredentials { address, .. } = &mut why {
            *address = "an s3:// address in table.location";
        }
        Error::Invalid(format!("cannot sign as table.catalog_signing_name asks: {why}"))
    })
}
