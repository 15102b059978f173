//! What all requests of one route to a service share.

use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::Request;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, any, on};
use mobula_http::HttpError;

use crate::balance::Balancer;
use crate::balance::options::RequestOptions;
use crate::balance::route_traffic::RouteTraffic;
use crate::http::meter::RouteMeter;
use crate::http::relay::Relay;
use crate::service::Service;

/// `S` is what the handler needs besides, such as the constructor of its message.
pub(crate) struct Route<M, S> {
    pub(crate) balancer: Arc<Balancer<M>>,
    pub(crate) state: S,
    defaults: RequestOptions,
    meter: Arc<RouteMeter>,
    traffic: Arc<RouteTraffic>,
}

impl<M: Send + 'static, S: Send + Sync + 'static> Route<M, S> {
    pub(crate) fn new(path: &str, service: &Service<M>, state: S) -> Self {
        let (balancer, defaults) = (service.balancer.clone(), service.options);
        let (meter, traffic) = (RouteMeter::new(&balancer.name, path), balancer.routes.of(path));
        Self { balancer, state, defaults, meter, traffic }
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
                route.meter.warn_of_idempotency_key();
            }
            let result = match RequestOptions::from_headers(request.headers()) {
                Ok(options) => handler(route.clone(), options.or(route.defaults), request).await,
                Err(error) => Err(error),
            };
            let response = route.meter.counted(result);
            route.traffic.add(arrived, SystemTime::now(), response.status().is_server_error());
            response
        };
        match method {
            Some(method) => on(method, answer),
            None => any(answer),
        }
    }

    /// Prepares a streamed response.
    pub(crate) fn relay(&self) -> Relay {
        Relay::new(self.meter.clone(), &self.balancer)
    }
}
