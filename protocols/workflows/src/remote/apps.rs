//! Finds HTTP functions by asking apps for their names.

use super::RemoteFunction;
use super::error::{DiscoveryError, ExchangeError};
use crate::replay::{Definition, Workflow};
use crate::signature::{Shape, Signature};
use anabranch::json::Json;
use anabranch_http::Endpoint;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

const REQUEST: &str = r#"{"version":2,"list":true}"#;
const RESPONSE_BYTES: usize = 1 << 20;
/// Long enough for the cold start of a serverless function.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The least time between two rounds, however many unknown names are asked for.
const PAUSE: Duration = Duration::from_millis(200);
/// The time between rounds that no unknown name causes: until every app has responded once, and afterwards.
const POLLS: [Duration; 2] = [Duration::from_secs(1), Duration::from_secs(60)];

/// Apps that list their own functions. A function that an app adds later is found when it is first needed.
pub struct Apps {
    endpoints: Vec<Arc<Endpoint>>,
    known: Mutex<Known>,
    /// When the last round began. It is locked during a round.
    round: tokio::sync::Mutex<Option<Instant>>,
}

#[derive(Default)]
struct Known {
    /// Each function, with the index of its app. None is ever removed, because runs may still need it.
    functions: BTreeMap<&'static str, (usize, Arc<Signature>)>,
    /// By app: its last list.
    lists: BTreeMap<usize, Vec<String>>,
    /// By app: why the last request failed.
    errors: BTreeMap<usize, Arc<ExchangeError>>,
}

#[derive(Deserialize)]
struct List {
    functions: Vec<String>,
}

impl Apps {
    /// No request is sent yet.
    pub fn new(endpoints: impl IntoIterator<Item = Endpoint>) -> Arc<Apps> {
        let endpoints = endpoints.into_iter().map(Arc::new).collect();
        Arc::new(Apps { endpoints, known: Mutex::default(), round: Default::default() })
    }

    /// A definition that stands for all their functions. Other definitions take precedence.
    pub fn definition(self: &Arc<Apps>) -> Definition {
        let unused = |_, _: Json| std::future::pending::<Json>();
        let mut definition = Workflow::new("").is(unused);
        (definition.apps, definition.shapes) = (Some(self.clone()), Vec::new());
        definition
    }

    /// Asks the apps regularly, for as long as the future is polled, so that stored runs find their functions.
    pub async fn watch(&self) {
        loop {
            self.refresh().await;
            let have_responded = self.known().lists.len() == self.endpoints.len();
            sleep(POLLS[usize::from(have_responded)]).await;
        }
    }

    /// Returns after a round of requests that began after this call.
    pub(crate) async fn refresh(&self) {
        let called = Instant::now();
        let mut round = self.round.lock().await;
        match *round {
            Some(began) if began > called => return,
            Some(began) => sleep_until(began + PAUSE).await,
            None => {}
        }
        let began = Instant::now();
        let ask = |(app, endpoint): (usize, &Arc<Endpoint>)| {
            let endpoint = endpoint.clone();
            async move { (app, list(&endpoint).await) }
        };
        let mut requests = JoinSet::from_iter(self.endpoints.iter().enumerate().map(ask));
        // Until all apps have been asked once, a name may have a second owner.
        if round.is_none() {
            std::mem::take(&mut requests)
                .join_all()
                .await
                .into_iter()
                .for_each(|(app, list)| self.learn(app, list));
        }
        while let Some(Ok((app, list))) = requests.join_next().await {
            self.learn(app, list);
        }
        *round = Some(began);
    }

    fn learn(&self, app: usize, list: Result<Vec<String>, ExchangeError>) {
        let (endpoint, mut known) = (&self.endpoints[app], self.known());
        let list = match list {
            Ok(list) => list,
            Err(error) => {
                let message = error.to_string();
                // Logs a repeated failure once.
                if known.errors.insert(app, Arc::new(error)).is_none_or(|last| last.to_string() != message) {
                    tracing::warn!(
                        "the app at {endpoint} does not list its functions, and is asked again: {message}"
                    );
                }
                return;
            }
        };
        known.errors.remove(&app);
        let is_changed = known.lists.insert(app, list.clone()).as_ref() != Some(&list);
        for name in list {
            let name = match known.functions.get_key_value(&*name) {
                Some((_, (owner, _))) if *owner == app => continue,
                Some((_, (owner, _))) if known.lists[owner].contains(&name) => {
                    let contested = self.contested(&known, &name).filter(|_| is_changed);
                    contested.inspect(|why| tracing::error!("{why}"));
                    continue;
                }
                Some((name, _)) => *name,
                // Functions live as long as the program.
                None => name.leak(),
            };
            tracing::info!("found the function `{name}` at {endpoint}");
            let (json, remote) = (Shape::of::<Json>(), Some(RemoteFunction::new(endpoint.clone())));
            let signature = Signature { name, arguments: json.clone(), result: json, remote };
            known.functions.insert(name, (app, Arc::new(signature)));
        }
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Signature>> {
        let known = self.known();
        let (owner, signature) = known.functions.get(name)?;
        let has_rival =
            known.lists.iter().any(|(app, list)| app != owner && list.iter().any(|other| other == name));
        (!has_rival).then(|| signature.clone())
    }

    /// Why a name is refused, if several apps have it.
    fn contested(&self, known: &Known, name: &str) -> Option<DiscoveryError> {
        let owners = known.lists.iter().filter(|(_, list)| list.iter().any(|other| other == name));
        let owners = Vec::from_iter(owners.map(|(app, _)| self.endpoints[*app].to_string()));
        (owners.len() > 1).then(|| DiscoveryError::Contested { function: name.to_string(), apps: owners })
    }

    pub(crate) fn names(&self) -> Vec<&'static str> {
        let names = Vec::from_iter(self.known().functions.keys().copied());
        names.into_iter().filter(|name| self.get(name).is_some()).collect()
    }

    /// Why an app may have functions that are not known.
    pub(crate) fn error(&self) -> Option<DiscoveryError> {
        let known = self.known();
        let unlisted = |(app, error): (&usize, &Arc<ExchangeError>)| DiscoveryError::Unlisted {
            app: self.endpoints[*app].to_string(),
            source: error.clone(),
        };
        let contested = known.functions.keys().find_map(|name| self.contested(&known, name));
        contested.or_else(|| known.errors.first_key_value().map(unlisted))
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn list(endpoint: &Endpoint) -> Result<Vec<String>, ExchangeError> {
    let received = timeout(TIMEOUT, endpoint.post(REQUEST.into(), RESPONSE_BYTES)).await;
    let received =
        received.map_err(|_| ExchangeError::TimedOut { seconds: TIMEOUT.as_secs_f64(), remedy: "" })??;
    match serde_json::from_slice::<List>(received.body()) {
        Ok(list) if received.status() == 200 => Ok(list.functions),
        _ if matches!(received.status(), 200 | 400) => Err(ExchangeError::Status(format!(
            "{}; upgrade its package, or name its functions as FUNCTION=URL",
            endpoint.describe(&received)
        ))),
        _ => Err(ExchangeError::Status(endpoint.describe(&received))),
    }
}
