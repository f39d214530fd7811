//! The routes of the console: its files, which are compiled in, and the documents that it reads besides the
//! data.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Extension, Query, Request, State};
use axum::http::{HeaderMap, header};
use axum::middleware::map_request;
use axum::response::Json;
use axum::routing::get;
use odgm_shard_protocol::model::ClaimEntry;
use serde_json::{Value, json};

use super::caller::Caller;
use super::error::Result;
use super::seats::Seat;
use super::site::{Site, Visitor};
use crate::clients::access::User;
use crate::config::DataAccess;
use crate::context::activity::INTERVALS;
use crate::health::assembly;
use crate::reports::fleet::Robot;

/// How long to wait for the list of robots. The page abandons its request after 5 s.
const FLEET_TIMEOUT: Duration = Duration::from_secs(3);

/// The console loads only its own files, and cannot turn text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' blob:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

macro_rules! files {
    ($($name:literal)*) => {
        &[$((concat!("/console/", $name), include_str!(concat!("../../console/", $name))),)*]
    };
}

const FILES: &[(&str, &str)] = files! {
    "activity.js" "api.js" "app.js" "applications.js" "browse.js" "chart.js" "collections.js" "console.css"
    "coordination.js" "dom.js" "editor.js" "fleet.js" "format.js" "icon.svg" "listing.js" "login.js" "object.js"
    "objects.css" "overview.js" "partitions.js" "report.js" "series.js" "stored.js" "tail.js" "value.js"
    "chart.css" "clients.js" "failed.js" "file.js" "names.js"
};

pub(super) fn router() -> Router<Arc<Site>> {
    let files = FILES.iter().copied().chain([("/", include_str!("../../console/index.html"))]);
    let routes = files.fold(Router::new(), |router, (path, text)| {
        let kind = match path.rsplit('.').next() {
            Some("js") => "text/javascript; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/html; charset=utf-8",
        };
        let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_SECURITY_POLICY, POLICY)];
        router.route(path, get((headers, text)))
    });
    routes
        .route("/console/session", get(session))
        .route("/console/overview", get(cluster))
        .route("/console/applications", get(applications))
        .route("/console/clients", get(clients))
        .route("/console/fleet", get(fleet))
        .route_layer(map_request(admit))
}

async fn admit(Extension(seat): Extension<Arc<Seat>>, request: Request) -> Result<Request> {
    seat.check_ordinary().map(|()| request)
}

/// Tells the console what it may offer to this visitor. `?key=` asks whether a key may be queried.
async fn session(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<HashMap<String, String>>,
    headers: HeaderMap,
) -> Result<Json<Value>> {
    let user = site.admit(&caller, &headers).await?.0;
    let key = query.get("key").and_then(|key| odgm_transport::keyexpr::new(key.as_str()).ok());
    Ok(Json(json!({
        "node": site.context.member.config.node.name,
        "root": site.context.member.config.cluster.root,
        "data": site.data,
        "user": user.as_ref().map(|user| &user.name),
        "may_query": key.map(|key| user.as_ref().is_none_or(|user| User::may_query(user, key))),
    })))
}

/// With access control, the overview needs the same permission as `@admin/health`.
async fn cluster(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Result<Json<Value>> {
    site.admit(&caller, &headers).await?.check_query(&site.client.options().keys.admin(&["health"])?)?;
    Ok(Json(json!(assembly::overview(&site.context, INTERVALS).await)))
}

/// The figures need the same permission as the overview. Ids and values need that for listing their whole collection.
async fn applications(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Result<Json<Value>> {
    let (visitor, keys) = (site.admit(&caller, &headers).await?, &site.client.options().keys);
    visitor.check_query(&keys.admin(&["health"])?)?;
    let is_readable = |collection: &str| may_read(&site, &visitor, collection);
    let mut document = assembly::applications::document(&site.context, is_readable).await;
    let names = document["collections"].as_object().into_iter().flat_map(serde_json::Map::keys);
    let allowed: Value = names.filter(|name| may_put_back(&site, &visitor, name)).cloned().collect();
    document["may_put_back"] = allowed;
    Ok(Json(document))
}

/// Needs the same permission as the overview. A visitor without a login who may read no data gets only the numbers.
async fn clients(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Result<Json<Value>> {
    let visitor = site.admit(&caller, &headers).await?;
    visitor.check_query(&site.client.options().keys.admin(&["health"])?)?;
    let mut nodes = assembly::clients::of_cluster(&site.context).await;
    if visitor.0.is_none() && site.data == DataAccess::Off {
        for node in &mut nodes {
            node.listed.clear();
        }
    }
    Ok(Json(json!({"nodes": nodes})))
}

/// Needs the same permissions as the applications. `robots` is null if no node lists them.
async fn fleet(
    State(site): State<Arc<Site>>,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Result<Json<Value>> {
    let visitor = site.admit(&caller, &headers).await?;
    visitor.check_query(&site.client.options().keys.admin(&["fleet"])?)?;
    let asking = Box::pin(site.client.admin("fleet", None, &[], None));
    let mut robots = match tokio::time::timeout(FLEET_TIMEOUT, asking).await {
        Ok(Ok(reply)) => serde_json::from_value::<Vec<Robot>>(reply).ok(),
        _ => None,
    };
    for robot in robots.iter_mut().flatten() {
        robot.redact(|collection| may_read(&site, &visitor, collection));
    }
    Ok(Json(json!({"robots": robots})))
}

fn may_read(site: &Site, visitor: &Visitor, collection: &str) -> bool {
    let objects = format!("{}/{collection}/*/**", site.client.options().keys.root());
    site.data != DataAccess::Off && may_query(visitor, &objects)
}

/// Decides only whether the buttons are shown. They use the data routes, which check each request.
fn may_put_back(site: &Site, visitor: &Visitor, collection: &str) -> bool {
    let root = site.client.options().keys.root();
    let entries = format!("{root}/@cmd/{collection}/*/*/{}", ClaimEntry::Failed.name());
    site.data == DataAccess::ReadWrite && may_read(site, visitor, collection) && may_query(visitor, &entries)
}

fn may_query(visitor: &Visitor, key: &str) -> bool {
    odgm_transport::keyexpr::new(key).is_ok_and(|key| visitor.check_query(key).is_ok())
}
