//! Credentials for S3: a key, a web identity, a container's or an instance's role, and a role that
//! one of those assumes.

use object_store::aws::{AwsAuthorizer, AwsCredential};
use ottla_core::{config::RemoteCredentials, security::Properties};
use reqwest::Url;

use super::{
    Cache, Source, Token,
    source::{Response, Service, denied, form, get, lifetime, read, request, secret},
};
use crate::bucket::{
    BucketError,
    credentials::{KEY, KEY_ID},
    location::Cloud,
    rejection::element,
};

const STS: Service = Service::Public("AWS STS");

pub(crate) fn cache(source: Source) -> Cache<AwsCredential> {
    let key = key(&source.settings.values).filter(|_| source.cloud.option("role_arn").is_none());
    Cache::new(source, |source| Box::pin(fetch(source)), key)
}

fn key(values: &Properties) -> Option<AwsCredential> {
    Some(AwsCredential {
        key_id: secret(values.get(KEY_ID).or_else(|| values.get("AWS_ACCESS_KEY_ID")))?,
        secret_key: values.get(KEY).or_else(|| values.get("AWS_SECRET_ACCESS_KEY"))?.to_owned(),
        token: secret(values.get("AWS_SESSION_TOKEN")),
    })
}

async fn fetch(source: &Source) -> Result<Token<AwsCredential>, BucketError> {
    let relative = source.variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI");
    let container_url = (relative.map(|path| format!("http://169.254.170.2{path}")))
        .or_else(|| source.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI").map(str::to_owned));
    let own = if let Some(file) = source.variable("AWS_WEB_IDENTITY_TOKEN_FILE") {
        web_identity(source, file).await?
    } else if let Some(url) = container_url {
        container(source, &url).await?
    } else if source.settings.source == RemoteCredentials::Instance {
        instance(source).await?
    } else {
        let malformed = || denied(format!("{KEY_ID} or {KEY} is empty or malformed"));
        (key(&source.reload().await?).ok_or_else(malformed)?, None)
    };
    match source.cloud.option("role_arn") {
        Some(role) => assume_role(source, role, &own.0).await,
        None => Ok(own),
    }
}

/// A compatible server has its token service at its own endpoint.
pub(crate) fn sts_endpoint(cloud: &Cloud, variables: &Properties) -> String {
    let is_amazon = |endpoint: &str| {
        let host = Url::parse(endpoint).ok().and_then(|url| url.host_str().map(str::to_owned));
        let domains = [".amazonaws.com", ".amazonaws.com.cn", ".api.aws"];
        host.is_some_and(|host| domains.iter().any(|domain| host.ends_with(domain)))
    };
    let own = cloud.option("endpoint").filter(|endpoint| !is_amazon(endpoint));
    let given = variables.get("AWS_ENDPOINT_URL_STS").or(own);
    given.map_or_else(|| cloud.amazon_endpoint("sts"), str::to_owned)
}

async fn web_identity(source: &Source, file: &str) -> Result<Token<AwsCredential>, BucketError> {
    let token = read(file).await?;
    let session = source.variable("AWS_ROLE_SESSION_NAME").unwrap_or("WebIdentitySession");
    let fields = [
        ("Action", "AssumeRoleWithWebIdentity"),
        ("Version", "2011-06-15"),
        ("DurationSeconds", "3600"),
        ("RoleArn", source.variable("AWS_ROLE_ARN").unwrap_or_default()),
        ("RoleSessionName", session),
        ("WebIdentityToken", &token),
    ];
    let request = form(&sts_endpoint(&source.cloud, &source.settings.values), &fields)?;
    session_of(&source.call(STS, request).await?)
}

async fn assume_role(
    source: &Source,
    role: &str,
    own: &AwsCredential,
) -> Result<Token<AwsCredential>, BucketError> {
    let mut fields = vec![
        ("Action", "AssumeRole"),
        ("Version", "2011-06-15"),
        // The limit for a role that another role assumes.
        ("DurationSeconds", "3600"),
        ("RoleArn", role),
        ("RoleSessionName", source.variable("AWS_ROLE_SESSION_NAME").unwrap_or("ottla")),
    ];
    fields.extend(source.cloud.option("external_id").map(|id| ("ExternalId", id)));
    let mut request = form(&sts_endpoint(&source.cloud, &source.settings.values), &fields)?;
    let signed =
        AwsAuthorizer::new(own, "sts", source.cloud.region()).try_authorize(&mut request, None);
    signed.map_err(|error| denied(format!("cannot sign the request to AWS STS: {error}")))?;
    session_of(&source.call(STS, request).await?)
}

async fn container(source: &Source, url: &str) -> Result<Token<AwsCredential>, BucketError> {
    let token = match source.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE") {
        Some(file) => Some(read(file).await?),
        None => source.variable("AWS_CONTAINER_AUTHORIZATION_TOKEN").map(str::to_owned),
    };
    let request = get(url, token.as_deref().map(|token| ("authorization", token)).as_slice())?;
    session_of(
        &source.call(Service::Metadata("the container's credential service"), request).await?,
    )
}

/// Version 2 of the metadata service, which needs a session.
async fn instance(source: &Source) -> Result<Token<AwsCredential>, BucketError> {
    let call = |request| source.call(Service::Metadata("the EC2 metadata service"), request);
    let endpoint = source.variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
    let endpoint = endpoint.unwrap_or("http://169.254.169.254");
    let headers = [("x-aws-ec2-metadata-token-ttl-seconds", "600"), ("content-length", "0")];
    let start = request("PUT", &format!("{endpoint}/latest/api/token"), &headers, String::new())?;
    let session = call(start).await?.text;
    let headers = [("x-aws-ec2-metadata-token", session.trim())];
    let roles = format!("{endpoint}/latest/meta-data/iam/security-credentials/");
    let role = call(get(&roles, &headers)?).await?.text;
    session_of(&call(get(&format!("{roles}{}", role.trim()), &headers)?).await?)
}

/// STS responds in XML, and the services of a host in JSON.
fn session_of(response: &Response) -> Result<Token<AwsCredential>, BucketError> {
    response.parse(|text, json| {
        let field = |name: &str| json[name].as_str().or_else(|| element(text, name));
        let credential = AwsCredential {
            key_id: secret(field("AccessKeyId"))?,
            secret_key: secret(field("SecretAccessKey"))?,
            token: Some(secret(field("SessionToken").or_else(|| field("Token")))?),
        };
        Some((credential, Some(lifetime(field("Expiration")?)?)))
    })
}
