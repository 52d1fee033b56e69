//! A bucket's settings, from the arguments, the AWS environment variables and the credentials file.
//!
//! The library panics on a value that is invalid in a request, so each is validated here. Errors never echo a
//! value, which may contain a secret.

use std::collections::HashMap;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, fs};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use object_store::client::ClientConfigKey;
use object_store::path::Path;
use reqwest::Url;

use super::explain;
use etchd_tool::command_line::CommandLine;
use etchd_tool::spans;

const KEYS: &str = "the environment variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";
/// The length limit of `BUCKET/PATH` and of a URL setting. No service accepts more, and even escaped they still
/// fit in a URI.
const URL_PART_BYTES_MAX: usize = 8 << 10;
/// The settings that the library copies into HTTP headers unchecked. The secret key is only hashed.
const HEADER_SETTINGS: [Key; 5] = [
    Key::AccessKeyId,
    Key::Token,
    Key::Region,
    Key::DefaultRegion,
    Key::Client(ClientConfigKey::DefaultContentType),
];
pub(super) const NOT_A_HEADER: &str =
    "contains a character that is not printable ASCII, such as a curly quote or a line break";

pub(super) struct BucketSettings {
    pub builder: AmazonS3Builder,
    /// The path in the bucket.
    pub prefix: Path,
    /// The bucket, the path and the endpoint in words.
    pub description: String,
    /// The idle timeout, if the user has set one.
    pub timeout: Option<Duration>,
}

impl BucketSettings {
    /// Reads the settings for `location`, which is `BUCKET/PATH`, from the flags, the environment and the credentials
    /// file.
    ///
    /// # Errors
    /// Fails if a setting is invalid or missing. The error names it.
    pub(crate) fn of(line: &CommandLine, location: &str) -> Result<BucketSettings, String> {
        let (name, prefix) = bucket_and_path(location)?;
        let mut builder = from_variables()?.with_bucket_name(name);
        if builder.get_config_value(&Key::AccessKeyId).is_none() {
            // Without credentials, the library would query the instance metadata service.
            if line.is_set("instance-role")? {
                check_role_credential_sources(&builder)?;
            } else {
                builder = with_credentials_file(builder).map_err(|why| {
                    format!("S3 needs {KEYS}, a credentials file, or --instance-role: {why}")
                })?;
            }
        }
        let flag = line.text("s3-endpoint")?.map(|url| ("--s3-endpoint", url.to_owned()));
        let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
        let given = flag.or_else(|| variables.into_iter().find_map(|name| Some((name, variable(name)?))));
        let storage = if let Some((setting, url)) = given {
            let url = parse_endpoint(setting, &url)?;
            builder = builder.with_config(Key::S3Endpoint, &url);
            url
        } else {
            describe_amazon_endpoint(&builder, name)?
        };
        let description = match prefix.as_ref() {
            "" => format!("the bucket {name} at {storage}"),
            path => format!("the path {path:?} in the bucket {name} at {storage}"),
        };
        let timeout = variable("AWS_TIMEOUT").map(|text| spans::parse(&text)).transpose();
        let timeout = timeout.map_err(|_| "AWS_TIMEOUT must be a duration such as 30s")?;
        Ok(BucketSettings { builder, prefix, description, timeout })
    }
}

/// The region, checked for use in a host name.
fn region(builder: &AmazonS3Builder) -> Result<String, String> {
    let region = builder.get_config_value(&Key::Region).unwrap_or_else(|| "us-east-1".to_owned());
    if !is_name(&region, "-") || !is_url(&format!("https://s3.{region}.amazonaws.com")) {
        return Err("AWS_REGION or AWS_DEFAULT_REGION must be a region such as eu-central-1".to_owned());
    }
    Ok(region)
}

/// Describes Amazon's endpoint, after checking the settings that may become part of its host name.
fn describe_amazon_endpoint(builder: &AmazonS3Builder, bucket: &str) -> Result<String, String> {
    if !is_name(bucket, "-._") || !is_url(&format!("https://{bucket}.s3.amazonaws.com")) {
        return Err(
            "BUCKET is not a valid Amazon S3 bucket name; other storage needs --s3-endpoint".to_owned()
        );
    }
    Ok(format!("Amazon in {}", region(builder)?))
}

/// True for an HTTP or HTTPS URL that both URL parsers used by `object_store` accept.
fn is_url(text: &str) -> bool {
    text.len() <= URL_PART_BYTES_MAX
        && Url::parse(text).is_ok()
        && text.parse::<http::Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")))
}

pub(super) fn is_header_value(text: &str) -> bool {
    http::HeaderValue::from_str(text).is_ok()
}

/// An environment variable, trimmed of the whitespace that editors add. An empty one counts as unset.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// True if `text` is not empty, and has only ASCII letters, digits and the characters in `signs`.
fn is_name(text: &str, signs: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
}

/// Splits and validates `BUCKET/PATH`.
fn bucket_and_path(location: &str) -> Result<(&str, Path), String> {
    if location.len() > URL_PART_BYTES_MAX {
        return Err("s3://BUCKET/PATH is too long".to_owned());
    }
    let (name, path) = location.split_once('/').unwrap_or((location, ""));
    // A secret key can contain slashes. A colon alone does not indicate one: Ceph uses `tenant:bucket`.
    if name.contains(':') && location.contains('@') {
        return Err(format!("s3://BUCKET/PATH must not contain credentials; put them in {KEYS}"));
    }
    if !is_name(name.trim(), "-._:%$+=~@") {
        return Err("the BUCKET in s3://BUCKET/PATH is missing or contains an invalid character".to_owned());
    }
    // Keep trailing spaces, because a backup may be stored under a path that ends with one.
    let path = Path::parse(path.trim_end_matches(|letter: char| letter.is_ascii_control()));
    Ok((name.trim(), path.map_err(|error| explain(&error))?))
}

/// Validates a URL, and strips its user and password, which S3 does not use and every error would echo. `setting`
/// names the flag or variable in the error.
fn parse_endpoint(setting: &str, text: &str) -> Result<String, String> {
    let url = Url::parse(text.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.and_then(|mut url| {
        url.set_username("").and(url.set_password(None)).ok()?;
        Some(url.as_str().trim_end_matches('/').to_owned())
    });
    url.filter(|url| !url.contains(['@', '?', '#']) && is_url(url))
        .ok_or_else(|| format!("{setting} must be a URL such as https://storage.example:9000"))
}

/// A builder with the `AWS_*` environment variables that the library knows. Fails if a value is invalid in a
/// request.
fn from_variables() -> Result<AmazonS3Builder, String> {
    let mut builder = AmazonS3Builder::new();
    for (name, value) in env::vars_os() {
        let (name, value) = (name.to_string_lossy(), value.to_string_lossy());
        if !name.starts_with("AWS_") {
            continue;
        }
        let key = name.to_ascii_lowercase().parse().ok();
        let (Some(key), value) = (key, value.trim()) else { continue };
        if value.contains(char::is_control) && key != Key::Client(ClientConfigKey::ProxyCaCertificate) {
            return Err(format!("{name} contains a line break or another control character"));
        }
        if HEADER_SETTINGS.contains(&key) && !is_header_value(value) {
            return Err(format!("{name} {NOT_A_HEADER}"));
        }
        // Storage without authentication accepts empty keys.
        if !value.is_empty() || matches!(key, Key::AccessKeyId | Key::SecretAccessKey) {
            builder = builder.with_config(key, value);
        }
    }
    Ok(builder)
}

/// Validates the URLs, the region and the token file that the library uses to fetch a role's credentials.
fn check_role_credential_sources(builder: &AmazonS3Builder) -> Result<(), String> {
    for (name, key, origin) in [
        ("AWS_METADATA_ENDPOINT", Key::MetadataEndpoint, ""),
        ("AWS_ENDPOINT_URL_STS", Key::StsEndpoint, ""),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", Key::ContainerCredentialsFullUri, ""),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", Key::ContainerCredentialsRelativeUri, "http://host"),
    ] {
        if builder.get_config_value(&key).is_some_and(|url| !is_url(&format!("{origin}{url}"))) {
            return Err(format!("{name} is not a valid URL"));
        }
    }
    // The default STS endpoint has the region in its host name.
    if variable("AWS_WEB_IDENTITY_TOKEN_FILE").is_some() && variable("AWS_ENDPOINT_URL_STS").is_none() {
        region(builder)?;
    }
    let token =
        variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").and_then(|path| fs::read_to_string(path).ok());
    if token.is_some_and(|token| !is_header_value(&token)) {
        return Err(format!("the file in AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE {NOT_A_HEADER}"));
    }
    Ok(())
}

/// Adds the keys and any session token of `AWS_PROFILE` from the AWS credentials file.
fn with_credentials_file(builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
    let path = variable("AWS_SHARED_CREDENTIALS_FILE")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(variable("HOME")?).join(".aws/credentials")))
        .ok_or("neither AWS_SHARED_CREDENTIALS_FILE nor HOME is set")?;
    if path.to_string_lossy().contains('\n') {
        return Err("AWS_SHARED_CREDENTIALS_FILE takes the name of a file, not its contents".to_owned());
    }
    let text = fs::read_to_string(&path).map_err(|error| format!("{path:?} can't be read: {error}"))?;
    let profile = variable("AWS_PROFILE").unwrap_or_else(|| "default".to_owned());
    let values = section(&text, &profile);
    let value = |name: &str| {
        let found = values.get(name).copied().filter(|it| !it.is_empty() && !it.contains(char::is_control));
        found.ok_or_else(|| {
            format!(
                "{path:?} has no {name} in the profile {profile:?}; set AWS_PROFILE to use another profile"
            )
        })
    };
    for name in ["aws_access_key_id", "aws_session_token"] {
        if value(name).is_ok_and(|text| !is_header_value(text)) {
            return Err(format!("{name} in {path:?} {NOT_A_HEADER}"));
        }
    }
    let builder = builder
        .with_access_key_id(value("aws_access_key_id")?)
        .with_secret_access_key(value("aws_secret_access_key")?);
    Ok(match value("aws_session_token") {
        Ok(token) => builder.with_token(token),
        Err(_) => builder,
    })
}

/// The values in one section of a credentials file, by lowercased name.
fn section<'a>(text: &'a str, name: &str) -> HashMap<String, &'a str> {
    let (mut values, mut is_inside) = (HashMap::new(), false);
    for line in text.trim_start_matches('\u{feff}').lines().map(str::trim) {
        if let Some(title) = line.strip_prefix('[') {
            is_inside = title.split_once(']').is_some_and(|(title, _)| title.trim() == name);
        } else if let Some((key, value)) = line.split_once('=')
            && is_inside
        {
            values.insert(key.trim().to_lowercase(), value.trim());
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amazon_needs_a_valid_host_name() {
        for (bucket, region, is_valid) in [
            ("Old_bucket.1", "eu-central-1", true),
            ("tenant:bucket", "eu-central-1", false),
            ("100%", "eu-central-1", false),
            ("bucket", "eu central", false),
        ] {
            assert_eq!(
                describe_amazon_endpoint(&AmazonS3Builder::new().with_region(region), bucket).is_ok(),
                is_valid,
                "{bucket} {region}"
            );
        }
    }

    #[test]
    fn no_text_of_other_profiles_changes_the_keys() {
        let pieces = ["[", "]", "=", "key", "other", "\n", "\r\n", " ", "#", "\u{feff}"];
        let mut prng = etchd_stdx::prng::Prng::new(1);
        for round in 0..10_000 {
            let [before, after]: [String; 2] =
                [(); 2].map(|()| (0..round % 9).map(|_| pieces[prng.below(10) as usize]).collect());
            let text = format!("{before}\n[ own ]\r\nKey = a=b \r\n[{after}");
            assert_eq!(section(&text, "own"), HashMap::from([("key".to_owned(), "a=b")]), "{text:?}");
        }
    }
}
