//! Builds the pages of the dashboard and of the terminal commands from the answers of the nodes.

mod actors;
pub(crate) mod entry;
mod health;
pub(crate) mod logs;
pub(crate) mod model;
mod names;
mod obstacles;
mod overview;
pub(crate) mod profile;
mod resources;
mod services;
mod timeline;
mod totals;
mod traffic;
mod trees;
pub(crate) mod why;

use serde::Deserialize;

use crate::error::Result;
use crate::report::{Level, Order, Topic};
use crate::source::Source;
use model::Page;

/// The number of rows of a table on one page.
const PAGE_ROWS: usize = 50;

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PageName {
    Overview,
    Node,
    Actors,
    Actor,
    Failures,
    Waiting,
    Trees,
    Objects,
    Devices,
    Tasks,
    Services,
    Workflows,
    /// The tables of tasks, services and workflows together.
    Tables,
    /// The page behind a row of the tables of tasks, services and workflows.
    Entry,
    Profile,
    Logs,
}

/// The parameters of all pages.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Params {
    pub(crate) actor: String,
    pub(crate) node: String,
    /// The name of a row.
    pub(crate) name: String,
    pub(crate) search: String,
    pub(crate) order: Order,
    pub(crate) level: Level,
    pub(crate) page: usize,
    pub(crate) before: Option<u64>,
    /// The time of a profile that is to be replaced, in microseconds.
    pub(crate) after: u64,
    /// The frame of a flame graph that takes the full width.
    pub(crate) zoom: usize,
}

impl Params {
    /// The number of rows that each node must send to fill this page and to reveal a next one.
    fn limit(&self) -> usize {
        self.page.saturating_add(1).saturating_mul(PAGE_ROWS).saturating_add(1)
    }
}

pub(crate) async fn build(source: &Source, name: PageName, params: &Params) -> Result<Page> {
    let survey = &source.survey().await?;
    let page = match name {
        PageName::Overview => overview::cluster(survey).await,
        PageName::Node => overview::node(survey, params).await,
        PageName::Actors => actors::page(survey, params).await,
        PageName::Actor => why::page(survey, params).await,
        PageName::Failures => logs::failures_page(survey, params).await,
        PageName::Waiting => trees::waiting_page(survey, params).await,
        PageName::Trees => trees::page(survey, params).await,
        PageName::Objects => resources::objects(survey, params).await,
        PageName::Devices => resources::devices(survey, params),
        PageName::Tasks => services::page(survey, params, Some(Topic::Tasks)).await,
        PageName::Services => services::page(survey, params, Some(Topic::Services)).await,
        PageName::Workflows => services::page(survey, params, Some(Topic::Workflows)).await,
        PageName::Tables => services::page(survey, params, None).await,
        PageName::Entry => entry::page(survey, params, &params.name)
            .await
            .unwrap_or_else(|| entry::missing(&params.name)),
        PageName::Profile => profile::page(survey, params).await,
        PageName::Logs => logs::page(survey, params).await,
    };
    Ok(Page { silent: survey.silent(), ..page })
}
