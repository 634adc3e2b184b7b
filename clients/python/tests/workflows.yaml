version: 1
apps:
  - appID: shop
    appDirPath: ..
    command: [python, -m, tests.workflow_app]
