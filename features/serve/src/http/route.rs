//! What all requests of one route to a service share.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::Request;
use axum::http::{HeaderName, HeaderValue};
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, any, on};
use mobula_http::HttpError;
use parking_lot::RwLock;

use crate::balance::Balancer;
use crate::balance::options::RequestOptions;
use crate::balance::route_traffic::RouteTraffic;
use crate::http::meter::RouteMeter;
use crate::http::relay::Relay;
use crate::service::Service;

/// The header in which `python/mobula/_serving/asgi.py` names the route of the application that has answered.
pub(crate) const INNER_ROUTE: HeaderName = HeaderName::from_static("x-mobula-route");
/// Stands for the requests that no route of an application has answered, and for the routes beyond the limit.
const OTHER: HeaderValue = HeaderValue::from_static("other");

/// `S` is what the handler needs besides, such as the constructor of its message.
pub(crate) struct Route<M, S> {
    pub(crate) balancer: Arc<Balancer<M>>,
    pub(crate) state: S,
    defaults: RequestOptions,
    own: Observed,
    /// The routes of an application that names them, by their names.
    pub(crate) inner: Option<RwLock<HashMap<HeaderValue, Observed>>>,
}

#[derive(Clone)]
pub(crate) struct Observed {
    meter: Arc<RouteMeter>,
    traffic: Arc<RouteTraffic>,
}

impl Observed {
    fn new<M>(balancer: &Balancer<M>, path: &str) -> Self {
        Self { meter: RouteMeter::new(&balancer.name, path), traffic: balancer.routes.of(path) }
    }
}

impl<M: Send + 'static, S: Send + Sync + 'static> Route<M, S> {
    pub(crate) fn new(path: &str, service: &Service<M>, state: S) -> Self {
        let (balancer, defaults) = (service.balancer.clone(), service.options);
        Self { own: Observed::new(&balancer, path), inner: None, balancer, state, defaults }
    }

    /// Answers requests with this method, or with any.
    pub(crate) fn serve<Answer: Future<Output = Result<Response, HttpError>> + Send + 'static>(
        self,
        method: Option<MethodFilter>,
        handler: impl Fn(Arc<Self>, RequestOptions, Request) -> Answer + Copy + Send + Sync + 'static,
    ) -> MethodRouter {
        let route = Arc::new(self);
        let answer = move |request: Request| async move {
            let arrived = SystemTime::now();
            // A route for any method passes the header on to a server.
            if method.is_some()
                && !route.defaults.is_idempotent
                && request.headers().contains_key("idempotency-key")
            {
                route.own.meter.warn_of_idempotency_key();
            }
            let uri = route.inner.is_some().then(|| request.uri().clone());
            let mut result = match RequestOptions::from_headers(request.headers()) {
                Ok(options) => handler(route.clone(), options.or(route.defaults), request).await,
                Err(error) => Err(error),
            };
            let named = result.as_mut().ok().filter(|_| route.inner.is_some());
            let inner =
                route.inner(named.and_then(|it| it.headers_mut().remove(INNER_ROUTE)).as_ref());
            let Observed { meter, traffic } = inner.as_ref().unwrap_or(&route.own);
            let response = meter.counted(result, uri.as_ref().map(|it| it.path()));
            traffic.add(arrived, SystemTime::now(), response.status().is_server_error());
            response
        };
        match method {
            Some(method) => on(method, answer),
            None => any(answer),
        }
    }

    /// Prepares a streamed response.
    pub(crate) fn relay(&self) -> Relay {
        self.relay_of(None)
    }

    /// The same for a response that has this value in [`INNER_ROUTE`].
    pub(crate) fn relay_of(&self, name: Option<&HeaderValue>) -> Relay {
        let meter = self.inner(name).map_or_else(|| self.own.meter.clone(), |it| it.meter);
        Relay::new(meter, &self.balancer)
    }

    /// Returns `None` as long as the application has named no route.
    fn inner(&self, name: Option<&HeaderValue>) -> Option<Observed> {
        let (inner, other) = (self.inner.as_ref()?, OTHER);
        let known = inner.read();
        let found = known.get(name.unwrap_or(&other)).cloned();
        if found.is_some() || (name.is_none() && known.is_empty()) {
            return found;
        }
        drop(known);
        let fits = |it: &&HeaderValue| it.to_str().is_ok_and(|it| self.balancer.routes.admits(it));
        let name = name.filter(fits).unwrap_or(&other);
        let add = || Observed::new(&self.balancer, name.to_str().unwrap_or_default());
        Some(inner.write().entry(name.clone()).or_insert_with(add).clone())
    }
}
