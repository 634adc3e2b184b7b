version: 1
apps:
  - {appID: pay, appDirPath: ., configFilePath: config.yaml, command: [java, DaprSamples, serve]}
