//! What the arguments, the variables of AWS and the file of credentials say about a bucket.
//!
//! The library panics at a value that can't be in a request, so each is checked here. No error repeats a
//! value, which may have a key.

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

const KEYS: &str = "the variables AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY";

pub(super) struct Settings {
    pub builder: AmazonS3Builder,
    /// The path in the bucket.
    pub prefix: Path,
    /// The bucket, the path and the endpoint in words.
    pub description: String,
    /// How long the storage may be silent, if the user has said so.
    pub timeout: Option<Duration>,
}

impl Settings {
    /// Reads the settings of `BUCKET/PATH`.
    ///
    /// # Errors
    /// A text that names the wrong or missing setting.
    pub(crate) fn of(line: &CommandLine, place: &str) -> Result<Settings, String> {
        let (name, prefix) = bucket_and_path(place)?;
        let mut builder = from_variables()?.with_bucket_name(name);
        if builder.get_config_value(&Key::AccessKeyId).is_none() {
            // Without keys the library asks the metadata address of the instance.
            if line.is_set("instance-role")? {
                check_sources_of_role()?;
            } else {
                builder = with_keys_of_file(builder).map_err(|why| {
                    format!("S3 needs {KEYS}, a file of credentials, or --instance-role: {why}")
                })?;
            }
        }
        let flag = line.text("s3-endpoint")?.map(|url| ("--s3-endpoint", url.to_owned()));
        let variables = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
        let given = flag.or_else(|| variables.into_iter().find_map(|name| Some((name, variable(name)?))));
        let storage = if let Some((setting, url)) = given {
            let url = endpoint(setting, &url)?;
            builder = builder.with_config(Key::S3Endpoint, &url);
            url
        } else {
            let region = builder.get_config_value(&Key::Region).unwrap_or_else(|| "us-east-1".to_owned());
            if !is_name(&region, "-") {
                return Err("AWS_REGION or AWS_DEFAULT_REGION is no region such as eu-central-1".to_owned());
            }
            format!("Amazon in {region}")
        };
        let description = match prefix.as_ref() {
            "" => format!("the bucket {name} at {storage}"),
            path => format!("the path {path:?} of the bucket {name} at {storage}"),
        };
        let timeout = variable("AWS_TIMEOUT").map(|text| spans::parse(&text)).transpose();
        let timeout = timeout.map_err(|_| "AWS_TIMEOUT is no duration such as 30s")?;
        Ok(Settings { builder, prefix, description, timeout })
    }
}

/// A variable without the blanks and the ends of lines that editors add. An empty one counts as missing.
pub(super) fn variable(name: &str) -> Option<String> {
    env::var(name).ok().map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
}

fn is_name(text: &str, signs: &str) -> bool {
    !text.is_empty() && text.chars().all(|letter| letter.is_ascii_alphanumeric() || signs.contains(letter))
}

fn bucket_and_path(place: &str) -> Result<(&str, Path), String> {
    let (name, path) = place.split_once('/').unwrap_or((place, ""));
    // A secret key can have slashes. A colon alone is no sign of one: Ceph has it after the tenant.
    if name.contains(':') && place.contains('@') {
        return Err(format!("s3://BUCKET/PATH takes no keys; they belong in {KEYS}"));
    }
    if !is_name(name.trim(), "-._:%$+=~@") {
        return Err(
            "the BUCKET of s3://BUCKET/PATH is missing, or has a character that no bucket has".to_owned()
        );
    }
    // A blank stays, because a backup may be stored under a path that ends with one.
    let path = Path::parse(path.trim_end_matches(|letter: char| letter.is_ascii_control()));
    Ok((name.trim(), path.map_err(|error| explain(&error))?))
}

/// Checks a URL, and drops its user and password, which S3 does not use and which each error would repeat.
fn endpoint(setting: &str, text: &str) -> Result<String, String> {
    let url = Url::parse(text.trim()).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.and_then(|mut url| {
        url.set_username("").and(url.set_password(None)).ok()?;
        Some(url.as_str().trim_end_matches('/').to_owned())
    });
    url.filter(|url| !url.contains(['@', '?', '#']) && url.parse::<http::Uri>().is_ok())
        .ok_or_else(|| format!("{setting} is no URL such as https://storage.example:9000"))
}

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
            return Err(format!("{name} has several lines, or a control character"));
        }
        // Storage without users takes empty keys.
        if !value.is_empty() || matches!(key, Key::AccessKeyId | Key::SecretAccessKey) {
            builder = builder.with_config(key, value);
        }
    }
    Ok(builder)
}

fn check_sources_of_role() -> Result<(), String> {
    let names = [
        "AWS_METADATA_ENDPOINT",
        "AWS_ENDPOINT_URL_STS",
        "AWS_CONTAINER_CREDENTIALS_FULL_URI",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    ];
    let wrong =
        names.into_iter().find(|name| variable(name).is_some_and(|url| url.parse::<http::Uri>().is_err()));
    wrong.map_or(Ok(()), |name| Err(format!("{name} is no URL")))
}

fn with_keys_of_file(builder: AmazonS3Builder) -> Result<AmazonS3Builder, String> {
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
            format!("{path:?} has no {name} in the profile {profile:?}; AWS_PROFILE names another")
        })
    };
    let builder = builder
        .with_access_key_id(value("aws_access_key_id")?)
        .with_secret_access_key(value("aws_secret_access_key")?);
    Ok(match value("aws_session_token") {
        Ok(token) => builder.with_token(token),
        Err(_) => builder,
    })
}

/// The values in one section of a file of credentials, by their names in lower case.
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
