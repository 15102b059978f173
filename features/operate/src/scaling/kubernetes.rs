//! The provider that scales the StatefulSets of `mobula manifest`.

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use mobula_node::NodeConfig;
use parking_lot::Mutex;
use reqwest::{Method, StatusCode, Url, header};
use serde_json::{Value, json};

use super::provider::{Instance, NodeGroup, Provider};
use crate::direct;
use crate::error::{Context, OperateError, Result};
use crate::launch::subprocess::{output, strings};

/// The variable that describes the sets that scale, as a list of [`NodeGroup`] in JSON.
pub(crate) const GROUPS_VARIABLE: &str = "MOBULA_GROUPS";
/// The annotation of the first set with the same. The active autoscaler may be the last old pod of a rollout.
pub(crate) const GROUPS_ANNOTATION: &str = "mobula-groups";
/// The annotation of a set with its bounds, as `MIN..MAX`. Changing it restarts no pod.
pub(crate) const BOUNDS_ANNOTATION: &str = "mobula-nodes";
/// Where Kubernetes mounts the credentials of a pod.
const ACCOUNT_FOLDER: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

/// The pods of the StatefulSets from `mobula manifest --max-nodes`.
///
/// In a pod it calls the API of Kubernetes with the pod's service account. Elsewhere it runs `kubectl`.
#[derive(Debug)]
pub struct Kubernetes {
    name: String,
    kubectl: Option<Vec<String>>,
    /// With the bounds as of the last list.
    groups: Mutex<Vec<NodeGroup>>,
}

enum Client<'a> {
    Kubectl(&'a [String]),
    Api(Api),
}

struct Api {
    http: reqwest::Client,
    url: Url,
    namespace: String,
    /// Kubernetes replaces the token from time to time.
    token_file: PathBuf,
}

impl Kubernetes {
    /// Scales the StatefulSet with this name in the namespace of the pod. With the name of the pod's
    /// manifest, it scales each of its groups that has a maximum.
    pub fn stateful_set(name: impl Into<String>) -> Self {
        let name = name.into();
        let groups = NodeConfig::variable(GROUPS_VARIABLE)
            .filter(|_| NodeConfig::variable("MOBULA_STATEFUL_SET").as_ref() == Some(&name));
        let groups = groups.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
        let is_in_pod = NodeConfig::variable("KUBERNETES_SERVICE_HOST").is_some();
        Self {
            name,
            kubectl: (!is_in_pod).then(|| strings(["kubectl"])),
            groups: Mutex::new(groups),
        }
    }

    /// Runs this command in place of calling the API, such as `kubectl` with a path or flags.
    #[must_use]
    pub fn kubectl(self, command: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { kubectl: Some(strings(command)), ..self }
    }

    fn client(&self) -> Result<Client<'_>> {
        match &self.kubectl {
            Some(command) => Ok(Client::Kubectl(command)),
            None => Api::of_pod().map(Client::Api),
        }
    }

    fn sets(&self) -> Vec<String> {
        let names: Vec<_> = self.groups.lock().iter().map(|group| group.name.clone()).collect();
        if names.is_empty() { vec![self.name.clone()] } else { names }
    }

    async fn list_with(&self, client: &Client<'_>) -> Result<Vec<Instance>> {
        let has_groups = !self.groups.lock().is_empty();
        if has_groups && let Some(groups) = client.groups(&self.name).await? {
            *self.groups.lock() = groups;
        }
        let mut instances = Vec::new();
        for set in self.sets() {
            let (replicas, bounds) = client.size(&set).await?;
            let mut group = String::new();
            if let Some(known) = self.groups.lock().iter_mut().find(|group| group.name == set) {
                let missing = format!("{set} needs the annotation {BOUNDS_ANNOTATION}: MIN..MAX");
                known.nodes = bounds.ok_or_else(|| OperateError::new(missing))?;
                group.clone_from(&set);
            }
            for ordinal in 0..replicas {
                let mut pod = Instance::new(format!("{set}-{ordinal}")).in_group(&group);
                pod.removable = ordinal + 1 == replicas;
                pod.is_held_back = pod.removable && client.is_held_back(&pod.name).await;
                instances.push(pod);
            }
        }
        Ok(instances)
    }
}

impl Provider for Kubernetes {
    async fn list(&self) -> Result<Vec<Instance>> {
        self.list_with(&self.client()?).await
    }

    async fn add(&self) -> Result<String> {
        self.add_to(&self.name).await
    }

    async fn remove(&self, name: &str) -> Result<()> {
        let is_ours = |(set, _): &(&str, &str)| self.sets().iter().any(|it| it == set);
        let foreign = || OperateError::new(format!("{name} is no pod of {}", self.name));
        let (set, ordinal) = name.rsplit_once('-').filter(is_ours).ok_or_else(foreign)?;
        let client = self.client()?;
        match client.size(set).await?.0.checked_sub(1) {
            Some(last) if ordinal == last.to_string() => client.scale(set, last + 1, last).await,
            _ => Err(OperateError::new(format!("{name} is not the last pod of {set}"))),
        }
    }

    fn groups(&self) -> Vec<NodeGroup> {
        self.groups.lock().clone()
    }

    async fn add_to(&self, set: &str) -> Result<String> {
        let client = self.client()?;
        let (replicas, _) = client.size(set).await?;
        client.scale(set, replicas, replicas.saturating_add(1)).await?;
        Ok(format!("{set}-{replicas}"))
    }
}

impl Client<'_> {
    /// Returns the number of pods that a set should have, and its bounds.
    async fn size(&self, set: &str) -> Result<(u16, Option<RangeInclusive<usize>>)> {
        let text = match self {
            Self::Kubectl(command) => {
                let fields =
                    format!("{{.spec.replicas}} {{.metadata.annotations.{BOUNDS_ANNOTATION}}}");
                let format = format!("--output=jsonpath={fields}");
                output(command, &["get", "statefulset", set, &format], &[]).await?
            }
            Self::Api(api) => {
                let set = api.call(Method::GET, &api.set(set), String::new()).await?;
                let bounds = set["metadata"]["annotations"][BOUNDS_ANNOTATION].as_str();
                format!("{} {}", set["spec"]["replicas"], bounds.unwrap_or_default())
            }
        };
        let mut words = text.split_whitespace();
        let replicas = words.next().unwrap_or_default().parse();
        let bounds = words.next().and_then(|bounds| {
            let (min, max) = bounds.split_once("..")?;
            Some(min.parse().ok()?..=max.parse().ok()?).filter(|bounds| !bounds.is_empty())
        });
        Ok((replicas.context(format!("the size of {set} is no number"))?, bounds))
    }

    /// Returns the groups of the manifest that was applied last, without their bounds.
    async fn groups(&self, first: &str) -> Result<Option<Vec<NodeGroup>>> {
        let Self::Api(api) = self else { return Ok(None) };
        let set = api.call(Method::GET, &api.set(first), String::new()).await?;
        let missing = || OperateError::new(format!("{first} has no groups that scale"));
        let json =
            set["metadata"]["annotations"][GROUPS_ANNOTATION].as_str().ok_or_else(missing)?;
        serde_json::from_str(json).map(Some).context(format!("the annotation {GROUPS_ANNOTATION}"))
    }

    /// Fails if somebody else has changed the number in the meantime.
    async fn scale(&self, set: &str, from: u16, to: u16) -> Result<()> {
        match self {
            Self::Kubectl(command) => {
                let (from, to) = (format!("--current-replicas={from}"), format!("--replicas={to}"));
                output(command, &["scale", "statefulset", set, &from, &to], &[]).await.map(drop)
            }
            Self::Api(api) => {
                // The API leaves out a number that is 0.
                let spec = |replicas| {
                    if replicas == 0 { json!({}) } else { json!({ "replicas": replicas }) }
                };
                let patch = json!([
                    { "op": "test", "path": "/spec", "value": spec(from) },
                    { "op": "replace", "path": "/spec", "value": spec(to) },
                ]);
                api.call(Method::PATCH, &(api.set(set) + "/scale"), patch.to_string())
                    .await
                    .map(drop)
            }
        }
    }

    /// Whether a pod is known not to exist or to have no machine. Earlier manifests do not allow asking.
    async fn is_held_back(&self, pod: &str) -> bool {
        let Self::Api(api) = self else { return false };
        let path = format!("/api/v1/namespaces/{}/pods/{pod}", api.namespace);
        match api.send(Method::GET, &path, String::new()).await {
            Ok((StatusCode::OK, pod)) => {
                pod["spec"].is_object() && pod["spec"]["nodeName"].is_null()
            }
            Ok((status, _)) => status == StatusCode::NOT_FOUND,
            Err(_) => false,
        }
    }
}

impl Api {
    fn of_pod() -> Result<Self> {
        let host = NodeConfig::variable("KUBERNETES_SERVICE_HOST").unwrap_or_default();
        let host = if host.contains(':') { format!("[{host}]") } else { host };
        let port = NodeConfig::variable("KUBERNETES_SERVICE_PORT").unwrap_or_else(|| "443".into());
        Self::new(&format!("https://{host}:{port}"), Path::new(ACCOUNT_FOLDER)).context(
            "this pod cannot use its service account, which `mobula manifest --max-nodes` mounts",
        )
    }

    fn new(url: &str, account: &Path) -> Result<Self> {
        let url = Url::parse(url).context(url)?;
        let http = direct::client(&url, Some(&account.join("ca.crt")))?;
        let file = account.join("namespace");
        Ok(Self {
            namespace: std::fs::read_to_string(&file).context(file.display())?.trim().to_owned(),
            http: http.build().map_err(|error| direct::explained(&error))?,
            url,
            token_file: account.join("token"),
        })
    }

    fn set(&self, name: &str) -> String {
        format!("/apis/apps/v1/namespaces/{}/statefulsets/{name}", self.namespace)
    }

    async fn call(&self, method: Method, path: &str, body: String) -> Result<Value> {
        let (status, answer) = self.send(method, path, body).await?;
        if status.is_success() {
            return Ok(answer);
        }
        Err(answer["message"].as_str().unwrap_or(path))
            .context(format!("Kubernetes answers {status}"))
    }

    async fn send(&self, method: Method, path: &str, body: String) -> Result<(StatusCode, Value)> {
        let token = std::fs::read_to_string(&self.token_file).context(self.token_file.display())?;
        let request = self
            .http
            .request(method, self.url.join(path).context(path)?)
            .bearer_auth(token.trim())
            .header(header::ACCEPT, "application/json")
            .header(header::CONTENT_TYPE, "application/json-patch+json")
            .body(body);
        let answer = request.send().await.map_err(|error| direct::explained(&error))?;
        let status = answer.status();
        let body = answer.bytes().await.map_err(|error| direct::explained(&error))?;
        Ok((status, serde_json::from_slice(&body).unwrap_or_default()))
    }
}

#[cfg(test)]
mod tests {
    use axum::response::Redirect;
    use axum::routing::{get, patch};
    use axum::{Json, Router};
    use mobula_decisions::placement::Capacity;
    use mobula_http::Listener;

    use super::*;

    #[tokio::test]
    async fn the_api_tells_the_groups_the_pod_that_was_never_created_and_its_refusals() {
        let set = json!({"metadata": {"annotations": {BOUNDS_ANNOTATION: "0..4"}}, "spec": {"replicas": 2}});
        let refuse = async || (StatusCode::FORBIDDEN, Json(json!({"message": "it may not patch"})));
        let path = "/apis/apps/v1/namespaces/shops/statefulsets/shop-gpu";
        let group = |name| NodeGroup::new(name, 0..=0, Capacity::default(), &[]);
        let groups = json!([group("shop-gpu")]).to_string();
        let first = json!({"metadata": {"annotations": {GROUPS_ANNOTATION: groups}}});
        let routes = Router::new()
            .route(path.trim_end_matches("-gpu"), get(async move || Json(first)))
            .route(path, get(async move || Json(set)))
            .route(&format!("{path}/scale"), patch(refuse))
            .route(&format!("{path}-moved"), get(async move || Redirect::temporary(path)));
        let server =
            Listener::new("127.0.0.1:0").token("secret-of-the-pod").start(routes).await.unwrap();
        let account = tempfile::tempdir().unwrap();
        std::fs::write(account.path().join("namespace"), "shops").unwrap();
        std::fs::write(account.path().join("token"), "secret-of-the-pod\n").unwrap();
        let client = Client::Api(Api::new(&server.url(), account.path()).unwrap());
        let provider = Kubernetes {
            name: "shop".into(),
            kubectl: None,
            groups: Mutex::new(vec![group("shop-earlier")]),
        };

        let pods = provider.list_with(&client).await.unwrap();
        let pods: Vec<_> =
            pods.iter().map(|it| (&*it.name, it.removable, it.is_held_back)).collect();
        assert_eq!(pods, [("shop-gpu-0", false, false), ("shop-gpu-1", true, true)]);
        assert_eq!(provider.groups()[0].nodes, 0..=4);
        let refusal = client.scale("shop-gpu", 2, 1).await.unwrap_err();
        assert_eq!(refusal.to_string(), "Kubernetes answers 403 Forbidden: it may not patch");
        let redirect = client.size("shop-gpu-moved").await.unwrap_err();
        assert!(redirect.to_string().starts_with("Kubernetes answers 307"), "{redirect}");
    }
}
