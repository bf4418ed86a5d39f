//! The cluster as the policies of one snapshot see it.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use http::{Request, Response};
use piko_cluster::Names;
use piko_policy::{Endpoints, Liveness};
use piko_wire::EndpointKey;

use crate::proxy::gateway::Gateway;
use crate::route::subrequest;

impl Endpoints for Gateway {
    fn names(&self) -> &Names {
        self.router.names()
    }

    fn liveness(&self, listener: &EndpointKey) -> Liveness {
        self.router.liveness(listener)
    }

    fn send<'a>(
        &'a self,
        endpoint: &'a EndpointKey,
        request: Request<Bytes>,
        max_body: usize,
    ) -> BoxFuture<'a, Result<Response<Bytes>, String>> {
        let generation = self.snapshot.guards.tenants.generation;
        let response = subrequest::send(&self.router, endpoint, generation, request, max_body);
        response.map_err(|error| error.to_string()).boxed()
    }
}
