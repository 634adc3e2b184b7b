version: 1
apps:
  - appID: shop
    appDirPath: .
    resourcesPath: resources.yaml
    command: [node, ../build/scenario_app/app.mjs]
