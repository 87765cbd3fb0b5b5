//! Attaches [`front`] to a route.
//!
//! axum clones a route's service for every request. Its own `from_fn` middleware then clones and
//! boxes the inner route several more times, whereas this service is a single shared pointer.

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::extract::Request;
use axum::response::Response;
use axum::routing::Route;
use futures::future::BoxFuture;
use tower::{Layer, Service};

use super::front::front;
use super::route::RouteState;

/// The handler that the middleware surrounds.
pub(crate) struct Next(Route);

impl Next {
    pub(crate) async fn run(&self, request: Request) -> Response {
        // A route is always ready.
        let handling = self.0.clone().call(request);
        let Ok(response) = handling.await;
        response
    }
}

#[derive(Clone)]
pub(crate) struct FrontService(Arc<(RouteState, Next)>);

impl Layer<Route> for RouteState {
    type Service = FrontService;

    fn layer(&self, route: Route) -> FrontService {
        FrontService(Arc::new((self.clone(), Next(route))))
    }
}

impl Service<Request> for FrontService {
    type Response = Response;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let shared = self.0.clone();
        Box::pin(async move {
            let (state, next) = &*shared;
            Ok(front(state, request, next).await)
        })
    }
}
