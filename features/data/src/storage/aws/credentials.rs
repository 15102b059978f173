//! The credentials of a profile, which `aws-config` fetches whenever the last ones are about to expire.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use aws_config::Region;
use aws_config::profile::ProfileFileCredentialsProvider;
use aws_config::provider_config::ProviderConfig;
use aws_credential_types::Credentials;
use aws_credential_types::credential_fn::provide_credentials_fn;
use aws_credential_types::provider::error::CredentialsError;
use aws_credential_types::provider::{self, ProvideCredentials};
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_smithy_runtime_api::box_error::BoxError;
use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use aws_smithy_types::body::SdkBody;
use object_store::CredentialProvider;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential};
use object_store::client::HttpClient;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::explained;
use super::profile::Profile;

/// Credentials are renewed this long before they expire, or after half of a shorter life.
const RENEWAL_MARGIN: Duration = Duration::from_secs(300);
/// A `credential_process` that asks for input would wait for ever.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);
/// The values of `credential_source` that ask a metadata service.
const MACHINE_SOURCES: [&str; 2] = ["Ec2InstanceMetadata", "EcsContainer"];

#[derive(Debug)]
pub(super) struct ProfileCredentials {
    name: String,
    files: EnvConfigFiles,
    config: ProviderConfig,
    has_chain: bool,
    latest: Mutex<Option<Fetched>>,
}

#[derive(Debug)]
struct Fetched {
    credentials: Credentials,
    renew_at: Option<SystemTime>,
}

impl ProfileCredentials {
    pub(super) fn new(
        profile: Profile,
        store: &AmazonS3Builder,
        http: HttpClient,
        has_chain: bool,
    ) -> Self {
        let Profile { name, mut files, .. } = profile;
        // `aws-config` sees the variables of this process, but not the options of a job.
        if let Some(url) = store.get_config_value(&Key::StsEndpoint) {
            let services = format!("[services mobula]\nsts =\n endpoint_url = {url}");
            let sections = format!("[profile {name}]\nservices = mobula\n{services}");
            files = files.with_contents(EnvConfigFileKind::Config, sections);
        }
        let region = store.get_config_value(&Key::Region).unwrap_or_else(|| "us-east-1".into());
        let connector = SharedHttpConnector::new(Connector(http));
        let config = ProviderConfig::without_region()
            .with_region(Some(Region::new(region)))
            .with_http_client(http_client_fn(move |_, _| connector.clone()));
        Self { name, files: files.build(), config, has_chain, latest: Mutex::default() }
    }

    async fn fetch(&self) -> provider::Result {
        // A provider tells the cause of its failure only once, so each attempt has its own.
        let mut provider = ProfileFileCredentialsProvider::builder()
            .configure(&self.config)
            .profile_name(&self.name)
            .profile_files(self.files.clone());
        if !self.has_chain {
            // SK-1
            for source in MACHINE_SOURCES {
                provider =
                    provider.with_custom_provider(source, provide_credentials_fn(refuse_machine));
            }
        }
        let provider = provider.build();
        timeout(FETCH_TIMEOUT, provider.provide_credentials()).await.map_err(|_| {
            CredentialsError::provider_error(format!(
                "no answer came in {FETCH_TIMEOUT:?}; a `credential_process` cannot ask for input"
            ))
        })?
    }

    async fn current(&self) -> provider::Result {
        let mut latest = self.latest.lock().await;
        let is_ahead = |time: Option<SystemTime>| time.is_none_or(|time| time > SystemTime::now());
        let credentials = match &*latest {
            Some(last) if is_ahead(last.renew_at) => return Ok(last.credentials.clone()),
            Some(last) => match self.fetch().await {
                Err(_) if is_ahead(last.credentials.expiry()) => last.credentials.clone(),
                fetched => fetched?,
            },
            None => self.fetch().await?,
        };
        let renew_at = credentials.expiry().map(|expiry| {
            let life = expiry.duration_since(SystemTime::now()).unwrap_or_default();
            expiry - RENEWAL_MARGIN.min(life / 2)
        });
        *latest = Some(Fetched { credentials: credentials.clone(), renew_at });
        Ok(credentials)
    }
}

#[async_trait]
impl CredentialProvider for ProfileCredentials {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let credentials = self.current().await.map_err(|cause| {
            let text =
                format!("the profile `{}` gives no credentials: {}", self.name, explained(&cause));
            object_store::Error::Generic { store: "S3", source: text.into() }
        })?;
        Ok(Arc::new(AwsCredential {
            key_id: credentials.access_key_id().into(),
            secret_key: credentials.secret_access_key().into(),
            token: credentials.session_token().map(Into::into),
        }))
    }
}

async fn refuse_machine() -> provider::Result {
    Err(CredentialsError::invalid_configuration(
        "its `credential_source` is the role of this machine, which needs MOBULA_CREDENTIAL_CHAIN=true",
    ))
}

/// Sends the requests of `aws-config` with the client and the options of the store.
#[derive(Clone, Debug)]
struct Connector(HttpClient);

impl Connector {
    async fn send(self, request: HttpRequest) -> Result<HttpResponse, BoxError> {
        let request = request.try_into_http1x()?;
        let request = request.map(|body| body.bytes().unwrap_or_default().to_vec().into());
        let (head, body) = self.0.execute(request).await?.into_parts();
        let mut response =
            HttpResponse::new(head.status.into(), SdkBody::from(body.bytes().await?));
        *response.headers_mut() = head.headers.try_into()?;
        Ok(response)
    }
}

impl HttpConnector for Connector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let response = self.clone().send(request);
        HttpConnectorFuture::new(async { response.await.map_err(ConnectorError::io) })
    }
}
