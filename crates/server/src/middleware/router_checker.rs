//! `middleware.http.routerchecker`: lets requests through whose path and query match a pattern.

use super::{HandlerSettings, SetupError, refuse_ambiguous_path, refused};
use crate::errors::Fault;
use http::{StatusCode, request::Parts};
use regex::Regex;

pub(super) struct RouterChecker(Regex);

impl RouterChecker {
    pub(super) fn new(settings: HandlerSettings<'_>) -> Result<Self, SetupError> {
        settings.pattern("rule")?.map(Self).ok_or_else(|| SetupError::Missing("rule".to_owned()))
    }

    pub(super) fn pass(&self, head: &Parts) -> Result<(), Fault> {
        refuse_ambiguous_path(head)?;
        let target = head.uri.path_and_query().map_or("/", |target| target.as_str());
        if self.0.is_match(target) {
            return Ok(());
        }
        let message = "invalid router: the pipeline does not allow this path";
        Err(refused(StatusCode::BAD_REQUEST, tonic::Code::InvalidArgument, message))
    }
}
