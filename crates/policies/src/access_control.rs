//! Which callers may call which operations of an app.

use outrigger_calls::{AccessList, Caller, access};
use outrigger_resources::{AccessControl, Action};
use std::sync::Arc;

/// The access list that the app's channel enforces; `None` when nothing is restricted.
pub fn access_list(control: &AccessControl) -> Option<Arc<AccessList>> {
    if control.default_action.is_none() && control.policies.as_ref().is_none_or(Vec::is_empty) {
        return None;
    }

    let action = |action: Action| match action {
        Action::Allow => access::Action::Allow,
        Action::Deny => access::Action::Deny,
    };
    let policies = control.policies.iter().flatten().map(|policy| {
        let operations = policy.operations.iter().map(|operation| access::Operation {
            name: operation.name.clone(),
            verbs: operation.verbs.clone(),
            action: action(operation.action),
        });
        access::CallerPolicy {
            caller: Caller {
                app_id: policy.app_id.clone(),
                namespace: policy.namespace.clone(),
                trust_domain: policy.trust_domain.clone(),
            },
            default: policy.default_action.map(action),
            operations: operations.collect(),
        }
    });
    Some(Arc::new(AccessList::new(control.default_action.map(action), policies.collect())))
}

#[cfg(test)]
mod tests {
    use super::access_list;
    use outrigger_resources::{AccessControl, Action};

    #[test]
    fn an_empty_access_control_restricts_nothing() {
        assert!(access_list(&AccessControl::default()).is_none());
        let denies =
            AccessControl { default_action: Some(Action::Deny), ..AccessControl::default() };
        assert!(access_list(&denies).is_some());
    }
}
