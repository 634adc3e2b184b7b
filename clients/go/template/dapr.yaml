version: 1
apps:
  - appID: my-app
    appDirPath: .
    configFilePath: config.yaml
    command: [go, run, .]
