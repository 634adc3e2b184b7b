//! Clients of Azure Blob Storage, and the ways in which Azure gives credentials to a workload.

use crate::{Buckets, OpenError, retries};
use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

/// The settings of which one is needed. Without any, the library would wait for the metadata service of a virtual machine,
/// wherever this runs.
const CREDENTIALS: [Key; 6] =
    [Key::AccessKey, Key::SasKey, Key::Token, Key::ClientId, Key::MsiEndpoint, Key::CredentialType];

impl Buckets {
    /// A client that lacks only its container.
    pub(crate) fn azure(&self) -> Result<MicrosoftAzureBuilder, OpenError> {
        let mut entries: Vec<(Key, String)> =
            self.settings("azure_").map(|(key, value)| (key, value.clone())).collect();
        let has_credentials =
            |settings: &[(Key, String)]| settings.iter().any(|(key, _)| CREDENTIALS.contains(key));
        // The weaker settings come first.
        let mut settings = Vec::new();
        if !has_credentials(&entries) {
            settings = self.settings_of_azure_cli();
        }

        // App Service, Functions and Container Apps set both. The library reads the header's variable itself.
        if let Some(endpoint) = self.variable("identity_endpoint")
            && self.variable("identity_header").is_some()
        {
            settings.push((Key::MsiEndpoint, endpoint.to_owned()));
        }

        settings.append(&mut entries);
        if !has_credentials(&settings) {
            return Err(OpenError::NoCredentials(
                "AZURE_STORAGE_CONNECTION_STRING, or AZURE_STORAGE_ACCOUNT_NAME with AZURE_STORAGE_ACCOUNT_KEY, AZURE_STORAGE_SAS_TOKEN, \
                 AZURE_CLIENT_ID or AZURE_CREDENTIAL_TYPE=managed_identity",
            ));
        }

        let mut azure = MicrosoftAzureBuilder::new()
            .with_http_connector(self.transport.clone())
            .with_retry(retries());
        if let Some(account) = self.variable("azure_storage_account") {
            azure = azure.with_account(account);
        }

        for (key, value) in &settings {
            // The workload identity of AKS ends the host with a slash, and the library adds another.
            let value =
                if *key == Key::AuthorityHost { value.trim_end_matches('/') } else { value };
            azure = azure.with_config(*key, value);
        }
        Ok(azure)
    }

    /// The credentials in the variables of `az storage`, which the library does not know.
    fn settings_of_azure_cli(&self) -> Vec<(Key, String)> {
        let connection = self.variable("azure_storage_connection_string");
        let mut settings = connection.map(connection_string).unwrap_or_default();
        settings
            .extend(self.variable("azure_storage_key").map(|key| (Key::AccessKey, key.to_owned())));
        settings
    }
}

/// The settings in `Name=value;Name=value`, as Azure's portal shows it.
fn connection_string(text: &str) -> Vec<(Key, String)> {
    let part = |wanted: &str| {
        let mut parts = text.split(';').filter_map(|part| part.split_once('='));
        let (_, value) = parts.find(|(name, _)| name.trim().eq_ignore_ascii_case(wanted))?;
        Some(value.trim().to_owned())
    };
    let endpoint = part("BlobEndpoint").or_else(|| {
        Some(format!("https://{}.blob.{}", part("AccountName")?, part("EndpointSuffix")?))
    });

    // A string with a shared access signature names its account only in the endpoint.
    let account = part("AccountName").or_else(|| {
        let (_, host) = endpoint.as_ref()?.split_once("://")?;
        host.split('.').next().map(str::to_owned)
    });
    let settings = [
        (Key::AccountName, account),
        (Key::Endpoint, endpoint),
        (Key::AccessKey, part("AccountKey")),
        (Key::SasKey, part("SharedAccessSignature")),
    ];
    settings.into_iter().filter_map(|(key, value)| Some((key, value?))).collect()
}

#[cfg(test)]
mod tests {
    use super::connection_string;

    #[test]
    fn both_connection_strings_of_the_portal_are_read() {
        for (text, expected) in [
            (
                "DefaultEndpointsProtocol=https;AccountName=shop;AccountKey=a2V5==;EndpointSuffix=core.chinacloudapi.cn",
                ["shop", "https://shop.blob.core.chinacloudapi.cn", "a2V5=="],
            ),
            (
                "BlobEndpoint=https://shop.blob.core.windows.net/;SharedAccessSignature=sv=1&sig=x%3D",
                ["shop", "https://shop.blob.core.windows.net/", "sv=1&sig=x%3D"],
            ),
        ] {
            let values: Vec<_> =
                connection_string(text).into_iter().map(|(_, value)| value).collect();
            assert_eq!(values, expected);
        }
    }
}
